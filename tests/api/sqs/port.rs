//! Access to the SQS port, and the ports of `trine up`.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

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

#[tokio::test]
async fn a_body_from_a_windows_editor_is_read_by_its_byte_order_mark() {
    let sandbox = Sandbox::new(TRINE);
    let _up = sandbox.up(&[]);
    sandbox.ready(&[1, 2, 3]).await;
    let json = "\u{feff}{\"QueueName\": \"orders\"}\r\n";
    for body in [json.as_bytes().to_vec(), json.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
        let head = format!(
            "POST / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nX-Amz-Target: AmazonSQS.CreateQueue\r\n\
             Content-Type: application/x-amz-json-1.0\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        let mut stream = TcpStream::connect(sandbox.address(SQS, 1)).expect("the port");
        stream.write_all(&[head.as_bytes(), &body].concat()).expect("the request is sent");
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes).expect("an answer");
        let answer = http::Answer::parse(&bytes);
        assert!(answer.status == 200 && answer.text().contains("/orders"), "{}", answer.text());
    }
}

#[test]
#[ignore = "needs the two boto3 that .ci/python installs"]
fn boto3_signs_with_access_keys_over_tls() {
    for protocol in ["json", "query"] {
        unittest("with_keys.py", protocol);
    }
}
