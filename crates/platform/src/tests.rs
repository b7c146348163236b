//! What callers rely on, tested with each twin.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;
use std::process::Command;

use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};

macro_rules! tests_of {
    ($twin:ident) => {
        mod $twin {
            use super::*;
            use crate::$twin::*;

            #[test]
            fn the_clock_of_leases_is_not_behind_the_time_awake_and_is_not_the_wall_clock() {
                let [awake, lease, wall] = [ClockId::Monotonic, LEASE_CLOCK, ClockId::Realtime].map(clock_gettime);
                assert!(awake <= lease && lease.tv_sec < wall.tv_sec / 2, "{awake:?} {lease:?}");
            }

            #[tokio::test]
            async fn a_closed_connection_is_noticed_and_no_byte_is_taken() {
                let port = TcpListener::bind("127.0.0.1:0").unwrap();
                let mut client = TcpStream::connect(port.local_addr().unwrap()).unwrap();
                let (mut server, _) = port.accept().unwrap();
                assert!(!peer_has_closed(server.as_fd()));
                client.write_all(b"a").unwrap();
                server.peek(&mut [0]).unwrap();
                assert!(!peer_has_closed(server.as_fd()));
                client.shutdown(Shutdown::Write).unwrap();
                assert_eq!(server.read_to_end(&mut Vec::new()).unwrap(), 1);
                assert!(peer_has_closed(server.as_fd()));
                server.set_nonblocking(true).unwrap();
                until_peer_closes(&server.try_into().unwrap()).await.unwrap();
            }

            #[test]
            fn an_exchange_says_whether_it_has_happened() {
                let folder = tempfile::tempdir().unwrap();
                let paths = ["a", "b"].map(|name| folder.path().join(name));
                fs::write(&paths[0], "a").and_then(|()| fs::write(&paths[1], "b")).unwrap();
                let expected = if exchange(&paths[0], &paths[1]) { ["b", "a"] } else { ["a", "b"] };
                assert_eq!(paths.map(|path| fs::read_to_string(path).unwrap()), expected);
            }

            #[test]
            fn open_files_are_listed_and_their_limit_can_rise_to_the_ceiling() {
                let file = File::open(program().unwrap()).unwrap();
                assert!(Path::new(OPEN_FILES).join(file.as_raw_fd().to_string()).exists());
                let (limit, current) = (getrlimit(Resource::Nofile), open_files_ceiling());
                assert!(current.unwrap_or(u64::MAX) >= limit.current.unwrap_or(0).min(10_240));
                setrlimit(Resource::Nofile, Rlimit { current, ..limit }).unwrap();
            }

            #[test]
            fn standard_output_is_a_descriptor_and_a_file_is_none() {
                assert!(names_descriptor(Path::new("/dev/stdout")) && !names_descriptor(&program().unwrap()));
            }

            #[test]
            fn both_twins_know_the_same_host() {
                assert_eq!(host_name().unwrap(), crate::host_name().unwrap());
            }

            /// Runs itself again, with and without the signal.
            #[test]
            fn nohup_is_noticed() {
                const EXPECTED: &str = "TRINE_TEST_HANGUP";
                if let Ok(expected) = std::env::var(EXPECTED) {
                    return assert_eq!(is_ignored(Signal::HUP), expected == "ignore");
                }
                for how in ["ignore", "default"] {
                    let mut command = Command::new("env");
                    command.arg(format!("--{how}-signal=HUP")).arg(program().unwrap()).env(EXPECTED, how);
                    let output = command.arg(concat!(stringify!($twin), "::nohup")).output().unwrap();
                    assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
                }
            }
        }
    };
}

#[cfg(target_os = "linux")]
tests_of!(linux);
tests_of!(portable);

#[test]
fn a_sync_reaches_the_kernel() {
    // A pipe cannot be synced.
    let pipe = File::from(std::os::fd::OwnedFd::from(std::io::pipe().unwrap().1));
    assert!(crate::sync_all(&pipe).is_err() && crate::sync_data(&pipe).is_err());
}
