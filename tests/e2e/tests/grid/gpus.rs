//! GPU workers, with a stand-in for NVIDIA's driver.

use std::fs;

use e2e::{CommandLine, Grid, Machine, Options};
use serde_json::json;

use crate::images::layouts::{Layout, PROGRAMS};

/// Builds a driver whose `nvidia-smi` gets the model from `libcuda.so.1`, and whose `nvidia-modprobe` creates the nodes.
const DRIVER: &str = r#"
    echo 'const char *model(void) { return "NVIDIA A100-SXM4-40GB"; }' |
        cc -x c -shared -fPIC -Wl,-soname,libcuda.so.1 -o libcuda.so.580.1 -
    ln -s libcuda.so.580.1 libcuda.so.1
    echo 'int puts(const char *); const char *model(void); int main(void) { return puts(model()) < 0; }' |
        cc -x c -o nvidia-smi - -L. -l:libcuda.so.1
    printf '#!/bin/sh\nfor name in nvidia0 nvidia-uvm; do mknod -m 666 /dev/$name c 1 3; done' > nvidia-modprobe
    chmod 755 ./*"#;

#[test]
fn an_image_gets_the_driver_with_a_gpu_and_the_worker_names_its_model() {
    let Some(grid) = Grid::start_sandboxed(Options {
        workers: 0,
        ..Options::default()
    }) else {
        return;
    };
    let driver = grid.folder().join("driver");
    let layout = Layout::new(grid.folder().join("layout"));
    fs::create_dir(&driver).unwrap();
    assert!(
        std::process::Command::new("sh")
            .args(["-ec", DRIVER])
            .current_dir(&driver)
            .status()
            .unwrap()
            .success()
    );
    layout.image(
        &[&layout.layer(PROGRAMS)],
        json!({ "Env": ["LD_LIBRARY_PATH=/own"] }),
    );
    let prelude = format!(
        "mount -t tmpfs -o mode=755 tmpfs /dev; mknod -m 666 /dev/urandom c 1 9; mknod -m 666 /dev/null c 1 3
        export PATH={driver:?}:$PATH LD_LIBRARY_PATH={driver:?}"
    );
    let extra = format!("sandbox_readable = [{:?}]", layout.0);
    let _machine = Machine::start_sandboxed_after(&prelude, &grid, "gpu", &extra, None).unwrap();
    // The pool makes jobs with GPUs feasible; their constraint keeps it from starting a machine.
    grid.shell("millgrid pool create big --max 1 --cpus 2 --mem 1G --gpus 1")
        .ok();
    let image = layout.reference();
    let run = |gpus: &str, script: &str| {
        let constraints = ["--constraint=machine=gpu", "--constraint=gpu_model=a100"];
        grid.millgrid(
            [
                &["run", "--image", &image, "--gpus", gpus],
                &constraints[..],
                &["--", "sh", "-ec", script],
            ]
            .concat(),
        )
    };

    let script = "test -c /dev/nvidia-uvm -a ! -w /usr/local/nvidia/lib64/libcuda.so; nvidia-smi; echo $LD_LIBRARY_PATH";
    assert_eq!(
        run("1", script).ok().stdout,
        "NVIDIA A100-SXM4-40GB\n/own:/usr/local/nvidia/lib64\n"
    );
    assert_eq!(
        run(
            "0",
            "test ! -e /usr/local/nvidia/bin; echo $LD_LIBRARY_PATH"
        )
        .ok()
        .stdout,
        "/own\n"
    );
}
