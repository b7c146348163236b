//! What the commands print on a terminal of 80 columns.

use std::fs::File;
use std::io::{Read, Write};

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};
use trine_testkit::cluster::Cluster;
use trine_testkit::ports::ClosedPort;
use trine_testkit::process;

use super::jobs::Real;
use super::{DONE, NOT_DONE, NOTHING, REFUSED, USAGE};
use crate::TRINE;
use crate::support::help;

const COLUMNS: u16 = 80;

/// Returns the master side of a new terminal, and the path of its other side.
fn open_terminal() -> (File, String) {
    let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    grantpt(&master).unwrap();
    unlockpt(&master).unwrap();
    tcsetwinsize(&master, Winsize { ws_row: 24, ws_col: COLUMNS, ws_xpixel: 0, ws_ypixel: 0 }).unwrap();
    let path = ptsname(&master, Vec::new()).unwrap().into_string().unwrap();
    (File::from(master), path)
}

fn read_screen(mut master: File) -> String {
    let mut bytes = Vec::new();
    // A terminal that nobody writes to any more ends with an error.
    drop(master.read_to_end(&mut bytes));
    String::from_utf8(bytes).unwrap().replace('\r', "")
}

/// Runs a command as a shell with a prompt does. Returns its exit code and both its streams, whose lines have to fit.
#[track_caller]
fn typed(endpoints: &str, line: &str) -> (i32, String) {
    let (master, path) = open_terminal();
    let screen = || File::options().write(true).open(&path).unwrap();
    let mut child = process::command_in_own_group(TRINE)
        .args(line.split_whitespace().map(|word| word.replace('~', " ")))
        .envs([("TRINE_ENDPOINTS", endpoints), ("NO_COLOR", "1")])
        .stdout(screen())
        .stderr(screen())
        .spawn()
        .unwrap();
    let shown = read_screen(master);
    for row in shown.lines() {
        assert!(row.chars().count() <= COLUMNS.into(), "trine {line}: too wide: {row}\n{shown}");
    }
    (child.wait().unwrap().code().unwrap(), shown)
}

fn words(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

#[test]
fn every_help_page_fits_and_wraps_at_words() {
    let mut commands = vec![String::new()];
    let mut count = 0;
    while let Some(command) = commands.pop() {
        for flag in ["-h", "--help"] {
            let line = format!("{command} {flag}");
            let mut piped = process::command(TRINE);
            piped.args(line.split_whitespace()).env("TRINE_ENDPOINTS", "a:1").env_remove("COLUMNS");
            let piped = String::from_utf8(piped.output().unwrap().stdout).unwrap();
            assert_eq!(words(&typed("a:1", &line).1), words(&piped), "trine {line}");
            if flag == "-h" {
                commands.extend(help::subcommands(&piped).iter().map(|name| format!("{command} {name}")));
            }
        }
        count += 1;
    }
    assert!(count > 70, "{count} commands");
}

#[test]
fn the_word_of_another_product_leads_to_the_subcommand() {
    for (line, meant) in [
        ("queue requeue mail", "'retry'"),
        ("queue resume mail", "'pause --off'"),
        ("cache set k v", "'put'"),
        ("lock list", "'ls'"),
        ("push mail x", "'queue push'"),
        ("send mail x", "'queue send'"),
        ("queue pusj mail x", "'push'"),
        ("queue set mail", "--max-deliveries"),
    ] {
        let (code, shown) = typed("a:1", line);
        assert!(code == USAGE && shown.contains(meant), "{line}: {shown}");
    }
}

#[test]
fn without_a_cluster_a_command_says_how_to_start_one() {
    let closed = ClosedPort::take();
    for line in ["queue ls", "health", "status --deadline 300ms"] {
        let (code, shown) = typed(&closed.address().to_string(), line);
        assert!(code == NOT_DONE && words(&shown).contains("`trine up`"), "{line}: {shown}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tables_and_explanations_fit_and_are_for_people() {
    let mut cluster = Cluster::start(TRINE).await;
    let endpoints = cluster.sandbox.endpoints(&[1, 2, 3]);
    let run = |line: &str| {
        let (code, shown) = typed(&endpoints, &format!("{line} --deadline 30s"));
        assert_eq!(code, DONE, "{line}: {shown}");
        shown
    };
    let long = "invoices/of-a-customer-with-a-long-name/europe-west";
    run("queue declare mail --max-deliveries 1 --back-off 1s:5m:20 --rate 10/s --bytes-max 3600000");
    let dead = run("queue push mail a~body~that~goes~on~for~longer~than~any~column~of~a~table~could~hold~on~one~line");
    // A body is data, and is not wrapped.
    let pull = process::command(TRINE).args(["queue", "pull", "mail", "--endpoints", &endpoints]).output();
    let pulled = String::from_utf8(pull.unwrap().stdout).unwrap();
    let receipt = pulled.split_whitespace().next().unwrap();
    run(&format!("queue nack mail {receipt} --reason the~mail~server~has~refused~the~address~of~this~customer"));
    let delayed = run("queue push mail later --delay 90m");
    run(&format!("queue push {long} {}", "x".repeat(2_048)));
    run(&format!("schedule put nightly 30~3~*~*~1-5 --queue {long} --message report --tz Europe/Berlin"));
    run(&format!("lock acquire {long} --client worker-7.eu-west.example.org --lease 90m"));
    run(&format!("cache put {long} value --ttl 90m --through"));
    for (line, wanted) in [
        ("queue ls".to_owned(), &["QUEUE", "OLDEST", "2 KiB", long][..]),
        (format!("queue explain {long}"), &["1 message is ready, and nobody asks for it"]),
        ("queue show mail".to_owned(), &["visibility 30s (default)", "up to 5m", "3.4 MiB", "rate 10/s"]),
        ("queue peek mail --state dead".to_owned(), &["AGE", "max-deliveries", "column"]),
        ("queue peek mail --state delayed".to_owned(), &["DUE IN", "1h2"]),
        (format!("queue explain mail --message {dead}"), &["max-deliveries"]),
        (format!("queue state mail {delayed}"), &["1h2"]),
        ("queue explain mail".to_owned(), &["dead"]),
        ("schedule ls".to_owned(), &["SCHEDULE", "Europe/Berlin", long]),
        ("schedule show nightly".to_owned(), &["nightly sends to", "Europe/Berlin"]),
        ("lock ls".to_owned(), &["1h2", long]),
        (format!("lock explain {long}"), &["1h2"]),
        (format!("cache explain {long}"), &["1h2", "5 B"]),
    ] {
        let shown = run(&line);
        assert!(wanted.iter().all(|text| words(&shown).contains(text)), "{line}: {shown}");
        assert!([" ms", "{", "MaxDeliveries"].iter().all(|raw| !shown.contains(raw)), "{line}: {shown}");
    }
    run("queue push mail~ typo");
    assert!(run("queue ls").contains(r"mail\u{20}"));
    // On a busy machine a node may be without its lease for a moment, so the exit code says nothing here.
    let (_, shown) = typed(&endpoints, "status --deadline 30s");
    assert!(shown.contains("node3") && shown.contains("leader"), "{shown}");
    cluster.node(3).kill();
    let (code, shown) = typed(&endpoints, "status");
    assert!(code == NOT_DONE && words(&shown).contains("no answer"), "{shown}");
}

/// Runs a script on a terminal where `answer` is typed. `$0` is `trine`. After `set -m`, Bash starts commands as it does
/// at a prompt.
fn in_bash(node: &Real, script: &str, answer: &str) -> (i32, String) {
    let (mut master, path) = open_terminal();
    let terminal = || File::options().read(true).write(true).open(&path).unwrap();
    let mut child = process::command("setsid")
        .args(["--ctty", "--wait", "bash", "-c", &format!("{script}; exit $?"), TRINE])
        .env("TRINE_ENDPOINTS", node.sandbox.endpoints(&[1]))
        .stdin(terminal())
        .stdout(terminal())
        .stderr(terminal())
        .spawn()
        .unwrap();
    writeln!(master, "{answer}").unwrap();
    let shown = read_screen(master);
    (child.wait().unwrap().code().unwrap(), shown)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rm_asks_a_person_before_it_deletes_messages_and_refuses_a_script() {
    let node = Real::start().await;
    for (script, answer, asks, deletes) in [
        (r#"set -m; "$0" queue rm mail"#, "", true, false),
        (r#"set -m; "$0" queue rm mail"#, "no", true, false),
        (r#"set -m; "$0" queue rm mail"#, "Y", true, true),
        (r#"set -m; "$0" queue rm mail --accept-loss"#, "no", false, true),
        (r#"set -m; "$0" queue rm mail --force"#, "no", false, true),
        (r#"set -m; "$0" queue rm mail --json"#, "yes", false, false),
        (r#"set -m; "$0" queue rm mail </dev/null"#, "yes", false, false),
        (r#"set -m; "$0" queue rm mail & wait $!"#, "yes", false, false),
        (r#""$0" queue rm mail"#, "yes", false, false),
        (r#"exec "$0" queue rm mail"#, "yes", false, false),
    ] {
        node.ok("queue push mail hello").await;
        let (code, shown) = in_bash(&node, script, answer);
        assert_eq!(shown.contains("Delete the queue 'mail' and its 1 message? [y/N]"), asks, "{script}: {shown}");
        let refusal = if asks { REFUSED } else { USAGE };
        assert_eq!(code, if deletes { DONE } else { refusal }, "{script}: {shown}");
        assert_eq!(node.trine("queue pull mail --ack").await.code, if deletes { NOTHING } else { DONE }, "{script}");
    }
}

/// The leaders of the command's process group and session are outside, so their ids are 0.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "privileged: makes a PID namespace"]
async fn rm_works_in_a_pid_namespace() {
    let node = Real::start().await;
    node.ok("queue push mail hello").await;
    let (code, shown) = in_bash(&node, r#"unshare --pid --fork "$0" queue rm mail"#, "no");
    assert!(code == USAGE && shown.contains("this deletes 1 message"), "{code}: {shown}");
}
