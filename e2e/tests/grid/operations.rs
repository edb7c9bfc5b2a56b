//! The steps of `docs/operations.md` that `members.rs` and `backups.rs` don't take: all coordinators upgraded or replaced one
//! after the other, and a certificate that has expired.

use std::fs;

use e2e::{Cluster, Hosting, text, until, whole};
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair, date_time_ymd};

use crate::{
    SOON,
    members::{disk, is_whole, members},
};

#[test]
fn all_coordinators_are_upgraded_and_then_replaced_under_load_and_nobody_notices() {
    const RULES: &str = "MILLGRID_COORDINATOR_NEWEST_RULES";
    let mut grid = Cluster::prepare(Hosting::Loopback);
    let join = ["c1", "c2", "c3"].map(|name| grid.endpoint(name)).join(",");
    for name in ["c1", "c2", "c3"] {
        grid.set(name, RULES, "1");
        grid.set(name, "MILLGRID_COORDINATOR_JOIN", &join);
        // Only `cluster replace` gives a place away.
        grid.set(name, "MILLGRID_COORDINATOR_REPLACE_AFTER", "1h");
    }
    grid.start_with_worker();
    let (mark, go) = (grid.file("ran").display().to_string(), grid.file("go").display().to_string());
    let long = format!("echo long >> {mark}; until [ -e {go} ]; do sleep 0.2; done");
    let short = format!("echo {{job}}.{{index}} >> {mark}; sleep 0.03");
    let mut acknowledged = vec![grid.submit(&["--", "sh", "-c", &long])];
    let mut load = |grid: &Cluster| acknowledged.push(grid.submit(&["--array", "0-19", "--", "sh", "-c", &short]));
    let rules =
        |grid: &Cluster| whole(&grid.millgrid(["cluster", "history", "-o", "json"]).ok().json(), "rules_version");
    let status = |grid: &Cluster| members(|arguments| grid.millgrid(arguments));
    let leader = grid.leader();
    let [first, second] = grid.others(&leader);
    for name in [first, second, &leader] {
        assert_eq!(rules(&grid), 1, "{name} couldn't follow newer ones");
        grid.terminate(name);
        load(&grid);
        assert_eq!(grid.exit_code(name, SOON), 0, "{}", grid.log(name));
        load(&grid);
        grid.unset(name, RULES);
        grid.start_one(name);
        until("it is back", SOON, || is_whole(&status(&grid)));
    }
    until("the rules have risen", SOON, || rules(&grid) >= 6);

    for name in [first, second, &leader] {
        let before = disk(&status(&grid), name);
        grid.terminate(name);
        assert_eq!(grid.exit_code(name, SOON), 0, "{}", grid.log(name));
        fs::remove_dir_all(grid.data(name)).unwrap();
        grid.start_one(name);
        until("it is refused", SOON, || grid.log(name).contains("is a member already"));
        load(&grid);
        until("another disk has its place", SOON, || {
            let members = status(&grid);
            // A new leader doesn't know what the former one was told.
            if disk(&members, name) == before {
                grid.millgrid(["cluster", "replace", name]).ok();
            }
            is_whole(&members) && disk(&members, name) != before
        });
    }
    fs::write(go, "").unwrap();
    for job in acknowledged {
        grid.wait_for_state(job, "succeeded", SOON);
    }
    assert_eq!(grid.lines("ran").len(), 1 + 9 * 20, "each task once");
    grid.check_replicas();
}

#[test]
fn a_coordinator_whose_certificate_has_expired_comes_back_with_another() {
    let mut grid = Cluster::prepare(Hosting::Loopback);
    grid.start();
    let job = grid.submit(&["--hold", "--", "true"]);
    let [late, _] = grid.others(&grid.leader());
    expire(&grid, late);
    grid.kill(late);
    grid.start_one(late);
    let all = || members(|arguments| grid.millgrid(arguments));
    until("the others miss it", SOON, || {
        all().iter().any(|member| text(member, "name") == late && member["reachable"] == false)
    });
    assert_eq!(text(&grid.job(job), "state"), "queued");

    // The process finds the new files by itself.
    grid.issue(&grid.certificates(), "coordinator", late);
    until("the grid is whole again", SOON, || is_whole(&members(|arguments| grid.millgrid(arguments))));
    grid.check_replicas();
}

/// Gives a coordinator a certificate that ended years ago.
fn expire(grid: &Cluster, name: &str) {
    let read = |name: &str| fs::read_to_string(grid.certificates().join(name)).unwrap();
    let issuer = Issuer::from_ca_cert_pem(&read("ca.pem"), KeyPair::from_pem(&read("ca.key")).unwrap()).unwrap();
    let host = grid.endpoint(name).trim_start_matches("https://").split(':').next().unwrap().to_owned();
    let mut params = CertificateParams::new(vec![host]).unwrap();
    params.distinguished_name.push(DnType::OrganizationName, "millgrid");
    params.distinguished_name.push(DnType::OrganizationalUnitName, "coordinator");
    params.distinguished_name.push(DnType::CommonName, name);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
    (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2021, 1, 1));
    let key = KeyPair::generate().unwrap();
    let file = grid.certificates().join(format!("{name}.pem"));
    fs::write(&file, params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
    fs::write(file.with_extension("key"), key.serialize_pem()).unwrap();
}
