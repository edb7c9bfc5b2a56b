//! Calls of Python functions beside Ray and Dask. `python/bench/turn.py` measures each turn.

use std::{collections::BTreeMap, env, path::Path, process::Command};

use anyhow::Context;
use serde::Deserialize;

use super::{RatesByMode, output};
use crate::{
    figure::{Bar, Figure, median},
    figures::shrunk,
};

const MAP_RAY: Bar = Bar::at_least("peers_map_ray", "calls/s", 3.0, 10.0);
const MAP_DASK: Bar = Bar::at_least("peers_map_dask", "calls/s", 3.0, 10.0);
const CALL_RAY: Bar = Bar::at_most("peers_call_ray", "ms", 1.5, 1.0);
const CALL_DASK: Bar = Bar::at_most("peers_call_dask", "ms", 1.0, 0.5);

pub const BARS: [Bar; 4] = [MAP_RAY, MAP_DASK, CALL_RAY, CALL_DASK];

const SYSTEMS: [&str; 3] = ["millgrid", "ray", "dask"];
const ROUNDS: u64 = 3;

#[derive(Deserialize)]
struct Turn {
    version: String,
    /// Calls a second, by the way of calling.
    rates: BTreeMap<String, f64>,
    call_ms: Vec<f64>,
}

pub fn measure() -> anyhow::Result<Vec<Figure>> {
    let python = env::var_os("BENCH_PYTHON")
        .context("BENCH_PYTHON must name a Python with millgrid, Ray and Dask")?;
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../python/bench/turn.py");
    let mut results = SYSTEMS.map(|system| (system.to_owned(), RatesByMode::default(), Vec::new()));
    for _ in 0..shrunk(ROUNDS) {
        for (system, (title, ways, call_ms)) in SYSTEMS.into_iter().zip(&mut results) {
            let printed = output(Command::new(&python).arg(&script).arg(system))?;
            let turn: Turn = serde_json::from_str(printed.lines().last().unwrap_or_default())?;
            *title = format!("{system} {}", turn.version);
            turn.rates
                .iter()
                .for_each(|(way, rate)| ways.add(way, *rate));
            call_ms.push(median(turn.call_ms));
        }
    }
    let [(map, call), (ray_map, ray_call), (dask_map, dask_call)] =
        results.map(|(title, ways, call_ms)| (ways.fastest(&title), call_ms));
    Ok(vec![
        MAP_RAY.beside(&map, &ray_map),
        MAP_DASK.beside(&map, &dask_map),
        CALL_RAY.beside(&call, &ray_call),
        CALL_DASK.beside(&call, &dask_call),
    ])
}
