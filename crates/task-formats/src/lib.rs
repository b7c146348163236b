//! Reads the bodies of jobs: Trine's task format, and the messages of Celery.
//!
//! To the queue, a body is only bytes. A group's leader calls [`task_of`] once for each new message, and writes the
//! result into the log entry, so a change here needs no feature level. The rest serves the history and the searches.
//!
//! | module | job |
//! | --- | --- |
//! | `recognise` | finds the task that a body calls |
//! | `celery` | reads the headers of a task from Celery |
//! | `describe` | what the history keeps of a body |
//! | `readable` | JSON as people read it, and search in it |

mod celery;
mod describe;
mod readable;
mod recognise;

pub use describe::{Description, describe, failure_of};
pub use readable::{cut, escaped, text_of, unescaped};
pub use recognise::task_of;
