//! The examples of the manual's pages on Rust. A test of the manual checks that they have this very code.

use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use trine_worker::{
    Branch, Client, Error, EventKind, Failure, Job, JobRef, MapOptions, ScheduleOptions, SendOptions, Task, Worker,
};

use crate::{HOUR, Node, Running, soon};

#[expect(dead_code, reason = "it connects to a cluster at the default address")]
mod first {
    use serde::{Deserialize, Serialize};
    use trine_worker::{Client, ClientConfig, Error, Failure, Job, Task, Worker};

    #[derive(Serialize, Deserialize)]
    struct Signup {
        address: String,
    }

    const WELCOME: Task<Signup> = Task::new("welcome");

    async fn welcome(signup: Signup, _job: Job) -> Result<(), Failure> {
        println!("welcome, {}", signup.address);
        Ok(())
    }

    #[tokio::main]
    async fn main() -> Result<(), Error> {
        let client = Client::connect(ClientConfig::new(["127.0.0.1:4101"])).await?;
        WELCOME.send(&client, &Signup { address: "ann@example.com".into() }).await?;
        if let Err(error) = Worker::new(&client).handle(&WELCOME, welcome).run().await {
            eprintln!("{error}");
            std::process::exit(1);
        }
        // Returning from main would wait for any thread that a handler still blocks.
        std::process::exit(0)
    }
}

#[derive(Serialize, Deserialize)]
struct Report {
    month: u8,
}

#[derive(Serialize, Deserialize)]
struct Order {
    month: u8,
}

const RENDER: Task<Report, String> = Task::new("render")
    .queue("reports")
    .max_attempts(3)
    .timeout(Duration::from_secs(60))
    .keep(Duration::from_secs(3_600));
const ORDER: Task<Order, String> = Task::new("order").keep(HOUR);
const AUDIT: Task<String> = Task::new("audit");

type Database = mpsc::UnboundedSender<String>;

async fn upload(report: &Report) -> io::Result<String> {
    Ok(format!("report-{}", report.month))
}

async fn remove_upload(_: &Report) -> io::Result<()> {
    Ok(())
}

async fn charge(_: &Order, idempotency_key: String) -> Result<String, Failure> {
    assert!(idempotency_key.ends_with(":charge"));
    Ok("paid".into())
}

async fn ship(_: &Order, _idempotency_key: String) -> Result<String, Failure> {
    Err(Failure::reject("no carrier"))
}

async fn refund(_payment: &str, _idempotency_key: String) -> Result<(), Failure> {
    Ok(())
}

async fn audit(database: Database, line: String) -> Result<(), Failure> {
    Ok(database.send(line)?)
}

async fn send(client: &Client) -> Result<String, Error> {
    let options = SendOptions::new().unique("march").priority(5);
    let sent = RENDER.send_with(client, &Report { month: 3 }, &options).await?;
    let url = RENDER.result(client, &sent).await?; // waits until the job has ended
    Ok(url)
}

async fn render(report: Report, job: Job) -> Result<String, Failure> {
    if report.month > 12 {
        return Err(Failure::reject("no such month"));
    }
    tokio::select! {
        url = upload(&report) => Ok(url?),
        stop = job.stopped() => {
            remove_upload(&report).await?;
            Err(stop.into())
        }
    }
}

async fn order(order: Order, mut job: Job) -> Result<String, Failure> {
    let payment = job.step("charge", |idempotency_key| charge(&order, idempotency_key)).await?;
    let approver: Option<String> = job.wait("approved", Duration::from_secs(86_400)).await?;
    let Some(approver) = approver else { return Err(Failure::reject("nobody has approved")) };
    let url = job.call("invoice", &RENDER, &Report { month: order.month }).await?;
    Ok(format!("{payment}, approved by {approver}: {url}"))
}

async fn deliver(order: Order, mut job: Job) -> Result<String, Failure> {
    let confirmed = Branch::new("confirmed", async |mut job| Ok(job.wait::<()>("confirmed", None).await?));
    let cancelled = Branch::new("cancelled", async |mut job| Ok(job.wait::<()>("cancelled", None).await?));
    let (decision, _) = job.first("decision", vec![confirmed, cancelled]).await?;
    if decision == "cancelled" {
        return Ok(decision);
    }
    let payment = job.step("charge", |key| charge(&order, key)).await?;
    let shipped = job.step_with_attempts("ship", 3, |key| ship(&order, key)).await;
    if shipped.is_err() {
        job.step("refund", |key| refund(&payment, key)).await?;
    }
    shipped
}

async fn work(client: &Client, database: Database, shutdown: impl Future) -> Result<(), Error> {
    let worker = Worker::new(client)
        .handle(&RENDER, render)
        .handle(&ORDER, order)
        .handle(&AUDIT, move |line, _job| audit(database.clone(), line))
        .concurrency(20)
        .queue_concurrency("reports", 2)
        .grace(Duration::from_secs(10));
    worker.run_until(shutdown).await?;
    Ok(())
}

/// Stands in for that of tokio-postgres.
struct Transaction<'a>(&'a Database);

impl Transaction<'_> {
    async fn execute(&self, _sql: &str, parameters: &[&(dyn ToString + Sync)]) -> io::Result<()> {
        self.0.send(parameters[0].to_string()).map_err(io::Error::other)
    }
}

const RECEIPT: Task<i64> = Task::new("shop:receipt").queue("mail");

async fn mail_receipt(tx: &Transaction<'_>, order: i64) -> Result<(), Error> {
    RECEIPT.send_tx(&order, &SendOptions::new(), async |sql, rows| tx.execute(sql, &[&rows]).await).await
}

fn ask_model(question: &str) -> impl Iterator<Item = &str> {
    question.split_inclusive(' ')
}

const ANSWER: Task<String, String> = Task::new("answer").keep(Duration::from_secs(3_600));

async fn answer(question: String, job: Job) -> Result<String, Failure> {
    job.step("reply", async |_| {
        let mut reply = String::new();
        for word in ask_model(&question) {
            job.emit(word).await?;
            reply += word;
        }
        Ok(reply)
    })
    .await
}

async fn follow(client: &Client, job: &JobRef) -> Result<Vec<(String, String)>, Error> {
    let mut words = Vec::new();
    let mut events = ANSWER.events::<String>(client, job, 0);
    while let Some(event) = events.next().await? {
        match event.kind {
            EventKind::Value(word) => words.push((event.step, word)),
            EventKind::Restart => words.retain(|(step, _)| *step != event.step),
            EventKind::Missed { count } => eprintln!("{count} events are no longer kept"),
            EventKind::End { summary, .. } => println!("{summary}"),
        }
    }
    Ok(words)
}

const COUNT_WORDS: Task<String, usize> = Task::new("count_words").queue("pages");

async fn count_book(pages: Vec<String>, mut job: Job) -> Result<usize, Failure> {
    let counts = job.map_with("count", &COUNT_WORDS, &pages, &MapOptions::new().at_once(20)).await?;
    let mut total = 0;
    for (page, count) in counts.into_iter().enumerate() {
        match count {
            Ok(words) => total += words,
            Err(error) => eprintln!("page {page} is left out: {error}"),
        }
    }
    Ok(total)
}

#[tokio::test]
async fn the_words_of_a_book_are_counted_by_page() {
    const BOOK: Task<Vec<String>, usize> = Task::new("book").keep(HOUR);
    let node = Node::start().await;
    let worker = node.worker().handle(&COUNT_WORDS, async |page, _| Ok(page.split(' ').count()));
    let _running = Running::start(worker.handle(&BOOK, count_book));
    let sent = BOOK.send(&node.client, &vec!["one two".into(), "three".into()]).await.unwrap();
    assert_eq!(node.result(&BOOK, &sent).await, 3);
}

#[tokio::test]
async fn a_reader_gets_each_word_of_an_answer() {
    let node = Node::start().await;
    let _running = Running::start(node.worker().handle(&ANSWER, answer));
    let sent = ANSWER.send(&node.client, &"why not".into()).await.unwrap();
    let words = soon(follow(&node.client, &sent.job)).await.unwrap();
    assert_eq!(words, [("reply".into(), "why ".into()), ("reply".into(), "not".into())]);
}

#[tokio::test]
async fn a_spawned_task_can_write_to_the_outbox() {
    let (database, mut rows) = mpsc::unbounded_channel();
    tokio::spawn(async move { mail_receipt(&Transaction(&database), 7).await }).await.unwrap().unwrap();
    assert!(rows.recv().await.unwrap().contains("shop:receipt"));
}

#[tokio::test]
async fn a_delivery_ends_as_its_first_signal_says() {
    let node = Node::start().await;
    let _running = Running::start(node.worker().handle(&ORDER, deliver));
    let decide = async |signal| {
        let sent = ORDER.send(&node.client, &Order { month: 4 }).await.unwrap();
        ORDER.signal(&node.client, &sent, signal, &()).await.unwrap();
        sent
    };
    assert_eq!(node.result(&ORDER, &decide("cancelled").await).await, "cancelled");
    assert_eq!(node.death(&ORDER, &decide("confirmed").await).await, "no carrier");
}

#[tokio::test]
async fn the_examples_do_what_the_page_says() {
    let node = Node::start().await;
    let client = &node.client;
    let (database, mut lines) = mpsc::unbounded_channel();
    let (stop, shutdown) = oneshot::channel::<()>();
    let using = async {
        assert_eq!(send(client).await?, "report-3");
        let wrong = RENDER.send(client, &Report { month: 13 }).await?;
        assert_eq!(node.death(&RENDER, &wrong).await, "no such month");

        let sent = ORDER.send(client, &Order { month: 4 }).await?;
        ORDER.signal(client, &sent, "approved", "Bob").await?;
        assert_eq!(ORDER.result(client, &sent).await?, "paid, approved by Bob: report-4");

        AUDIT.send(client, &"seen".into()).await?;
        assert_eq!(lines.recv().await.unwrap(), "seen");
        drop(stop);
        Ok(())
    };
    soon(async { tokio::try_join!(work(client, database, shutdown), using) }).await.unwrap();
}

#[tokio::test]
async fn an_order_is_cancelled_and_an_audit_is_scheduled() -> Result<(), Error> {
    let node = Node::start().await;
    let client = &node.client;
    ORDER.send_with(client, &Order { month: 3 }, &SendOptions::new().unique("order:7")).await?;
    ORDER.signal_unique(client, "order:7", "approved", "Ann").await?;
    ORDER.cancel_unique(client, "order:7").await?;
    assert_eq!(ORDER.find_unique(client, "order:7").await?, None);

    let options = ScheduleOptions::cron("0 3 * * *").timezone("Europe/Berlin").skip_if_unfinished();
    AUDIT.schedule(client, "nightly", &"all accounts".into(), &options).await?;
    assert_eq!(client.show_schedule("nightly", None).await?.line.queue, "tasks");
    Ok(())
}
