//! Typed tasks and a worker for Trine. A task can be sent in one language and run in another.
//!
//! ```no_run
//! use trine_worker::{Client, ClientConfig, Error, Failure, Job, Task, Worker};
//!
//! const GREET: Task<String> = Task::new("greet");
//!
//! async fn greet(name: String, _job: Job) -> Result<(), Failure> {
//!     println!("hello, {name}");
//!     Ok(())
//! }
//!
//! # async fn example() -> Result<(), Error> {
//! let client = Client::connect(ClientConfig::new(["127.0.0.1:4101"])).await?;
//! GREET.send(&client, &"Ann".into()).await?;
//! if let Err(error) = Worker::new(&client).handle(&GREET, greet).run().await {
//!     eprintln!("{error}");
//!     std::process::exit(1);
//! }
//! // Returning from `main` would wait for any thread that a handler still blocks.
//! std::process::exit(0)
//! # }
//! ```
//!
//! | type | role |
//! | --- | --- |
//! | [`Task`] | describes a kind of job, sends or schedules it, and reads its result |
//! | [`Worker`] | takes jobs from their queues, and runs their handlers |
//! | [`Job`] | one attempt, as its handler sees it, with the durable steps |
//! | [`Events`] | follows what a job emits while it runs |
//! | [`Failure`] | what a handler returns to retry, reject or snooze its job |

mod arguments;
mod clock;
mod error;
mod events;
mod failure;
mod finite;
mod host;
mod job;
mod job_log;
mod options;
mod outage;
mod outbox;
mod retry;
mod schedule;
mod steps;
mod task;
mod timer;
mod worker;

pub use error::Error;
pub use events::{Event, EventKind, Events};
pub use failure::Failure;
pub use job::Job;
pub use job_log::JobLog;
pub use options::{MapOptions, SendOptions};
pub use schedule::ScheduleOptions;
pub use steps::Branch;
pub use task::{JobRef, Sent, Status, Task};
pub use trine_protocol as protocol;
pub use trine_protocol::client::{Client, ClientConfig};
pub use trine_protocol::queue::{BackOff, CatchUp, JobState};
pub use worker::Worker;
