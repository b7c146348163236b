//! `trine lock run` in a terminal, under an interactive shell: its command can be typed to, stopped and interrupted.

use std::fs::File;
use std::io::{Read, Write};
use std::process::Child;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use trine_platform::family;
use trine_protocol::Request;
use trine_testkit::{process, wait};

use super::Node;

const LONG: Duration = Duration::from_secs(30);

/// A terminal with a shell in it.
struct Terminal {
    keyboard: File,
    screen: Receiver<Vec<u8>>,
    shown: String,
    shell: Child,
}

impl Terminal {
    fn start(node: &Node) -> Self {
        let keyboard = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
        grantpt(&keyboard).unwrap();
        unlockpt(&keyboard).unwrap();
        let path = ptsname(&keyboard, Vec::new()).unwrap().into_string().unwrap();
        let screen = || File::options().read(true).write(true).open(&path).unwrap();
        let shell = process::command_with_default_signals("setsid")
            .args(["--ctty", "--wait", "bash", "--norc", "--noprofile", "-i"])
            .env("PS1", "ready> ")
            .env("PATH", trine_first())
            .env("TRINE_ENDPOINTS", node.address.to_string())
            .env("TRINE_CREDENTIALS", "secret")
            .env("TERM", "dumb")
            .stdin(screen())
            .stdout(screen())
            .stderr(screen())
            .spawn()
            .unwrap();
        let keyboard = File::from(keyboard);
        let mut reader = keyboard.try_clone().unwrap();
        let (sender, screen) = channel();
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(read @ 1..) = reader.read(&mut bytes) {
                if sender.send(bytes[..read].to_vec()).is_err() {
                    return;
                }
            }
        });
        let mut terminal = Self { keyboard, screen, shown: String::new(), shell };
        terminal.shows("ready> ");
        terminal
    }

    fn types(&mut self, keys: &str) {
        self.keyboard.write_all(keys.as_bytes()).unwrap();
    }

    /// Waits until this appears on the screen, after everything that was waited for before. Returns the text between.
    #[track_caller]
    fn shows(&mut self, text: &str) -> String {
        let started = wait::now();
        loop {
            if let Some(at) = self.shown.find(text) {
                let between = self.shown[..at].to_owned();
                self.shown.drain(..at + text.len());
                return between;
            }
            let left = LONG.saturating_sub(started.elapsed());
            let Ok(more) = self.screen.recv_timeout(left) else { panic!("no '{text}' in:\n{}", self.shown) };
            self.shown += &String::from_utf8_lossy(&more);
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        self.shell.kill().unwrap();
        self.shell.wait().unwrap();
    }
}

/// A search path on which `trine` is the program of this test.
fn trine_first() -> String {
    let folder = std::path::Path::new(env!("CARGO_BIN_EXE_trine")).parent().unwrap();
    format!("{}:{}", folder.display(), std::env::var("PATH").unwrap_or_default())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_under_a_lock_has_the_terminal() {
    let node = Node::start().await;
    let mut terminal = Terminal::start(&node);
    // The quotes keep what is typed from looking like what is printed.
    terminal.types("trine lock run a -- sh -c 'echo as''ks; read answer; echo \"it sa\"id $answer'\n");
    terminal.shows("asks");
    terminal.types("yes\n");
    terminal.shows("it said yes");
    terminal.shows("ready> ");

    // Ctrl-Z stops the job, and `fg` continues it. In between, the lock stays held and is renewed.
    // The shell must start nothing now: it would not stop while its child has not become the program.
    terminal.types("trine lock run b --lease 1s -- sh -c 'echo be''gun; read answer; echo con''tinued $answer'\n");
    terminal.shows("begun");
    terminal.types("\x1a");
    terminal.shows("Stopped");
    terminal.shows("ready> ");
    let before = renewals(&node);
    wait::until_blocking("two renewals", LONG, || (renewals(&node) >= before + 2).then_some(()));
    terminal.types("fg\n");
    terminal.types("again\n");
    terminal.shows("continued again");
    terminal.shows("ready> ");
    assert!(!is_held(&node, "b"));

    // Ctrl-C ends the command, and with it the loop of the shell.
    terminal.types("for n in 1 2 3; do trine lock run c -- sh -c 'echo ro''und; exec sleep 600'; done\n");
    terminal.shows("round");
    terminal.types("\x03");
    terminal.shows("ready> ");
    terminal.types("echo $? en''ded\n");
    terminal.shows("130 ended");
    assert!(!is_held(&node, "c"));

    // `timeout` leaves the process group that the terminal sends signals to.
    terminal.types("trine lock run d -- timeout 600 sh -c 'echo st''arts; exec sleep 600'\n");
    terminal.shows("starts");
    terminal.types("\x03");
    terminal.shows("ready> ");
    assert!(!is_held(&node, "d"));
}

/// On a busy machine, the keeper reports the stop while the front's SIGTSTP from the terminal is still pending. The kernel
/// merges the two, so the front sees only the terminal's. Here a stopped keeper has the same effect.
#[tokio::test(flavor = "multi_thread")]
async fn a_job_stops_although_the_report_of_its_keeper_is_lost() {
    let node = Node::start().await;
    let mut terminal = Terminal::start(&node);
    terminal.types("trine lock run a -- sh -c 'echo pi''ds $PPID $$ .; read answer; echo con''tinued $answer'\n");
    terminal.shows("pids ");
    let [keeper, command] = [(); 2].map(|()| Pid::from_raw(terminal.shows(" ").parse().unwrap()).unwrap());
    let has_own_group = || family::look_up(keeper).unwrap().group == Some(keeper);
    wait::until_blocking("the keeper's own group", LONG, || has_own_group().then_some(()));
    for pid in [keeper, command] {
        kill_process(pid, Signal::STOP).unwrap();
        let stat = || std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        wait::until_blocking("a stopped process", LONG, || stat().contains(") T ").then_some(()));
    }
    terminal.types("\x1a");
    terminal.shows("Stopped");
    terminal.shows("ready> ");

    terminal.types("fg\nagain\n");
    terminal.shows("continued again");
    // The front has passed SIGCONT on to the keeper, which ends with its command.
    assert!(!terminal.shows("ready> ").contains("Stopped"));
    assert!(!is_held(&node, "a"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_on_a_terminal_is_shown_and_does_nothing() {
    let node = Node::start().await;
    let mut terminal = Terminal::start(&node);
    terminal.types("trine cache put k \"$(printf 'first\\nsecond\\033[2J')\"\n");
    terminal.shows("written k");
    terminal.shows("ready> ");
    terminal.types("trine cache get k\n");
    terminal.shows("first\r\nsecond\\u{1b}[2J");
    terminal.shows("ready> ");
    terminal.types("trine cache get k | wc -c\n");
    // Both lines with their line breaks, and the four bytes of the code.
    terminal.shows("17");
    terminal.types("trine cache put \"$(printf 'a\\nb')\" v\n");
    terminal.shows("written a\\nb, version");
}

fn renewals(node: &Node) -> usize {
    let mut count = 0;
    node.fake.change(|world| count = world.asked.iter().filter(|asked| matches!(asked, Request::Renew(_))).count());
    count
}

fn is_held(node: &Node, lock: &str) -> bool {
    let mut held = false;
    node.fake.change(|world| held = world.locks.contains_key(lock));
    held
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shell_under_a_lock_can_be_suspended() {
    let node = Node::start().await;
    let mut terminal = Terminal::start(&node);
    terminal.types("PS1='in''ner> ' trine lock run a -- bash --norc --noprofile -i\n");
    terminal.shows("inner> ");
    terminal.types("echo tok''en $TRINE_LOCK\n");
    terminal.shows("token a");
    terminal.types("suspend\n");
    terminal.shows("Stopped");
    terminal.shows("ready> ");
    terminal.types("fg\n");
    terminal.shows("inner> ");
    terminal.types("echo ba''ck\n");
    terminal.shows("back");
    terminal.types("exit 3\n");
    terminal.shows("ready> ");
    terminal.types("echo $? ou''ter\n");
    terminal.shows("3 outer");
}
