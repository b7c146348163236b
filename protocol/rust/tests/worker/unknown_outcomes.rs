//! Requests that get no answer, so that the worker cannot tell whether they will be executed.

use std::future::poll_fn;
use std::io;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, LazyLock};
use std::task::Poll;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use trine_worker::{Branch, Client, ClientConfig, Task, Worker};

use crate::{HOUR, Node, Running};

/// The code of `UpdateSteps`, and where a frame has it after its length.
const UPDATE_STEPS: [u8; 2] = [0x02, 0x59];
const COMMAND_OFFSET: usize = 9;
const LOSING_WAIT: &str = "paid";

/// Of the changes of steps in this test, only `Ignore` names the wait.
fn is_ignore(frame: &[u8]) -> bool {
    frame[COMMAND_OFFSET..].starts_with(&UPDATE_STEPS) && String::from_utf8_lossy(frame).contains(LOSING_WAIT)
}

/// Passes a connection on to the node, but hangs up at the first `Ignore` of any connection.
async fn relay(mut client: TcpStream, node_address: String, has_hung_up: Arc<AtomicBool>) -> io::Result<()> {
    let mut node = TcpStream::connect(node_address).await?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_node, mut to_node) = node.split();
    let pass_requests = async {
        loop {
            let length = from_client.read_u32().await?;
            let mut frame = vec![0; length as usize];
            from_client.read_exact(&mut frame).await?;
            if is_ignore(&frame) && !has_hung_up.swap(true, SeqCst) {
                return Ok(());
            }
            to_node.write_all(&[&length.to_be_bytes(), frame.as_slice()].concat()).await?;
        }
    };
    tokio::select! {
        ended = pass_requests => ended,
        ended = tokio::io::copy(&mut from_node, &mut to_client) => ended.map(drop),
    }
}

async fn client_that_loses_an_ignore(node: &Node, has_hung_up: Arc<AtomicBool>) -> Client {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut config = ClientConfig::new([listener.local_addr().unwrap().to_string()]);
    // Otherwise the client would settle the outcome in its session, unless an outage outlasted its deadline.
    config.retry = false;
    let node_address = node.address.clone();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, node_address.clone(), has_hung_up.clone()));
        }
    });
    Client::connect(config).await.unwrap()
}

#[tokio::test]
async fn an_ignore_with_an_unknown_outcome_ends_the_delivery_and_uses_no_attempt() {
    const FLOW: Task<(), u32> = Task::new("flow").max_attempts(1).keep(HOUR);
    static DELIVERIES: AtomicU32 = AtomicU32::new(0);
    let node = Node::start().await;
    let client = client_that_loses_an_ignore(&node, Arc::default()).await;
    let worker = Worker::new(&client).handle(&FLOW, async |(), mut job| {
        let delivery = DELIVERIES.fetch_add(1, SeqCst) + 1;
        let loser = Branch::new("loser", async |mut job| Ok(job.sleep(LOSING_WAIT, HOUR).await?));
        let winner = Branch::new("winner", async |_| Ok(()));
        job.first("round", vec![loser, winner]).await?;
        Ok(delivery)
    });
    let _running = Running::start(worker);
    let job = FLOW.send(&node.client, &()).await.unwrap();
    assert_eq!(node.result(&FLOW, &job).await, 2);
}

#[tokio::test]
async fn a_job_does_not_rely_on_its_waits_after_its_handler_has_dropped_an_ignore() {
    const FLOW: Task<(), bool> = Task::new("flow").max_attempts(1).keep(HOUR);
    static HAS_HUNG_UP: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);
    let node = Node::start().await;
    let client = client_that_loses_an_ignore(&node, HAS_HUNG_UP.clone()).await;
    let worker = Worker::new(&client).handle(&FLOW, async |(), mut job| {
        let is_back = HAS_HUNG_UP.load(SeqCst);
        if !is_back {
            let loser = Branch::new("loser", async |mut job| Ok(job.sleep(LOSING_WAIT, HOUR).await?));
            let winner = Branch::new("winner", async |_| Ok(()));
            // The closed connection wakes the handler, which drops `first` before that sees the error.
            let hung_up = poll_fn(|_| if HAS_HUNG_UP.load(SeqCst) { Poll::Ready(()) } else { Poll::Pending });
            tokio::select! {
                biased;
                () = hung_up => {}
                _ = job.first("round", vec![loser, winner]) => panic!("the request was answered"),
            }
            job.sleep("afterwards", HOUR).await?;
        }
        Ok(is_back)
    });
    let _running = Running::start(worker);
    let job = FLOW.send(&node.client, &()).await.unwrap();
    assert!(node.result(&FLOW, &job).await);
}
