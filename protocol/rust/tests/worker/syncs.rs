//! Requests that leave in one write share a sync of the node's disk.

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use trine_protocol::Command;
use trine_worker::{Client, ClientConfig, SendOptions, Task, Worker};

use crate::{HOUR, Node, Running};

/// Where a frame has its command, after its length.
const COMMAND_OFFSET: usize = 9;

/// The commands of the whole frames at the start of these bytes.
fn commands_in(mut bytes: &[u8]) -> Vec<Command> {
    let mut commands = Vec::new();
    while let Some((length, rest)) = bytes.split_first_chunk()
        && let Some((frame, rest)) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)
    {
        let code = frame.get(COMMAND_OFFSET..).and_then(<[u8]>::first_chunk);
        commands.extend(code.and_then(|code| Command::from_code(u16::from_be_bytes(*code))));
        bytes = rest;
    }
    commands
}

/// Passes a connection on to the node, and reports the commands of each read.
async fn relay(mut client: TcpStream, address: String, reads: mpsc::UnboundedSender<Vec<Command>>) -> io::Result<()> {
    let mut node = TcpStream::connect(address).await?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_node, mut to_node) = node.split();
    let pass_requests = async {
        let mut buffer = vec![0; 1 << 16];
        while let length @ 1.. = from_client.read(&mut buffer).await? {
            let _ = reads.send(commands_in(&buffer[..length]));
            to_node.write_all(&buffer[..length]).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = pass_requests => ended,
        ended = tokio::io::copy(&mut from_node, &mut to_client) => ended.map(drop),
    }
}

/// A client behind a [`relay`], and the reports of that.
async fn watched_client(node: &Node) -> (Client, mpsc::UnboundedReceiver<Vec<Command>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = ClientConfig::new([listener.local_addr().unwrap().to_string()]);
    let (report, reads) = mpsc::unbounded_channel();
    let address = node.address.clone();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, address.clone(), report.clone()));
        }
    });
    (Client::connect(config).await.unwrap(), reads)
}

#[tokio::test]
async fn a_result_and_the_request_for_the_next_job_are_written_together() {
    const ECHO: Task<u32, u32> = Task::new("echo").keep(HOUR);
    let node = Node::start().await;
    let sent = ECHO.send_many(&node.client, 0..20, &SendOptions::new()).await.unwrap();
    let (client, mut reads) = watched_client(&node).await;
    let running = Running::start(Worker::new(&client).concurrency(1).handle(&ECHO, async |number, _| Ok(number)));
    for (number, job) in (0..).zip(sent) {
        assert_eq!(node.result(&ECHO, &job.unwrap()).await, number);
    }
    running.drain().await;

    let reads = Vec::from_iter(std::iter::from_fn(|| reads.try_recv().ok()));
    let pairs = reads.iter().flat_map(|commands| commands.windows(2));
    let together = pairs.filter(|pair| *pair == [Command::Transact, Command::Dequeue]).count();
    // Now and then, the worker asks for the queue's partitions or renews its session in between.
    assert!(together >= 15, "{reads:?}");
}

#[tokio::test]
async fn the_jobs_of_a_map_share_the_requests_that_end_them() {
    const ECHO: Task<u32, u32> = Task::new("echo").queue("items");
    const ALL: Task<(), usize> = Task::new("all").keep(HOUR);
    let node = Node::start().await;
    let (client, mut reads) = watched_client(&node).await;
    let running = Running::start(Worker::new(&client).concurrency(32).handle(&ECHO, async |number, _| Ok(number)));
    let _parent = Running::start(
        node.worker()
            .handle(&ALL, async |(), mut job| Ok(job.map("echoes", &ECHO, &[1; 128]).await?.iter().flatten().count())),
    );
    assert_eq!(node.result(&ALL, &ALL.send(&node.client, &()).await.unwrap()).await, 128);
    running.drain().await;

    let commands = Vec::from_iter(std::iter::from_fn(|| reads.try_recv().ok()).flatten());
    let count = |wanted| commands.iter().filter(|command| **command == wanted).count();
    assert!((1..96).contains(&count(Command::FinishItems)), "{commands:?}");
    assert_eq!((count(Command::Transact), count(Command::UpdateSteps)), (0, 0));
}
