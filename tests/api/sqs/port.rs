//! Access to the SQS port, and the ports of `trine up`.

use std::net::TcpListener;

use trine_testkit::ports::SQS;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, wait};

use crate::TRINE;

use super::clients::unittest;

#[test]
fn up_starts_without_a_port_that_is_taken_and_says_so() {
    let sandbox = Sandbox::new(TRINE);
    let [taken, second, third] = [1, 2, 3].map(|node| sandbox.address(SQS, node));
    let _other_program = TcpListener::bind(taken).expect("a free port");
    let up = sandbox.up(&[]);
    let left_out = format!("node1 starts without SQS: port {}", taken.port());
    for words in [left_out, format!("http://{second} :{}\n", third.port())] {
        wait::until_blocking(&words, wait::PATIENCE, || up.printed().contains(&words).then_some(()));
    }
    let answer = http::get(third, "/").expect("an answer");
    assert!(answer.text().contains("<Code>MissingAction</Code>"), "{}", answer.text());
    wait::until_blocking("the address in the log", wait::PATIENCE, || {
        let log = std::fs::read_to_string(sandbox.folder().join("trine-data/node2/log")).ok()?;
        log.lines().any(|line| line.contains("serving") && line.contains(&second.to_string())).then_some(())
    });
}

#[test]
#[ignore = "needs the two boto3 that .ci/python installs"]
fn boto3_signs_with_access_keys_over_tls() {
    for protocol in ["json", "query"] {
        unittest("with_keys.py", protocol);
    }
}
