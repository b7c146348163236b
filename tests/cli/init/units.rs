//! The settings of the systemd units whose defaults would defeat them. The walkthrough runs the units under systemd.

use std::fs;
use std::process::Command;

use super::Laptop;

/// The value of a setting, which the unit has to have.
#[track_caller]
fn setting<'a>(unit: &'a str, name: &str) -> &'a str {
    unit.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')).expect(name)
}

#[test]
fn systemd_cuts_no_grace_short_and_limits_and_repeats_a_backup() {
    let laptop = Laptop::with_a_cluster();
    assert_eq!(setting(&laptop.read("shop/shop-worker.service"), "TimeoutStopSec"), "infinity");
    let backup = laptop.read("backup/trine-backup.service");
    assert_eq!(["Restart", "TimeoutStartSec"].map(|name| setting(&backup, name)), ["on-failure", "3h"]);
}

#[test]
fn a_node_and_a_backup_wait_for_the_clock_until_two_minutes_after_the_boot() {
    let laptop = Laptop::with_a_cluster();
    for file in ["node1/trine.service", "backup/trine-backup.service"] {
        let line = setting(&laptop.read(file), "ExecStartPre").replace("$$", "$");
        let script = line.strip_prefix("-/bin/sh -c '").and_then(|rest| rest.strip_suffix('\'')).expect(&line);
        for (started, synchronised, ended) in [(10, 5, 10), (10, 40, 40), (10, 999, 120), (500, 999, 500)] {
            // A machine on which time passes only in `sleep`.
            let uptime = laptop.0.path().join("uptime");
            fs::write(&uptime, format!("{started}.25 7.50\n")).unwrap();
            let machine = format!(
                "now={started}
                 sleep() {{ now=$((now + $1)); echo $now.25 7.50 >uptime; }}
                 timedatectl() {{ if [ $now -ge {synchronised} ]; then echo yes; else echo no; fi; }}
                 {}",
                script.replace("/proc/uptime", "uptime")
            );
            let output = Command::new("sh").args(["-c", &machine]).current_dir(&laptop.0).output().unwrap();
            assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
            assert_eq!(fs::read_to_string(uptime).unwrap(), format!("{ended}.25 7.50\n"), "{file}");
            assert_eq!(output.stdout.is_empty(), started == ended, "{output:?}");
        }
    }
}
