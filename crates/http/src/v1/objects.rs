//! Answers of this API for the command line, whose `--json` prints the same objects.

use serde_json::Value;
use trine_protocol::cluster::Timeline;
use trine_protocol::operations::{Changed, Deleted, Finished, History, Publication, RerunPlan, Searched};
use trine_protocol::queue::{
    Feed, JobRecordShown, JobRerun, JobsErased, JobsFound, QueueSubscribed, QueueUnsubscribed, Retention, Retentions,
    TopicDeclared, TopicDescribed, TopicLine, Workers,
};

pub use super::events::value_on_one_line;
use super::form::Shown;
use super::json::Encoding;
use super::{history, job_history, queries, reruns, search, topics, workers};

fn object<T>(form: Shown<T>, value: &T) -> Value {
    form.render(value, Encoding::Text).into_value()
}

macro_rules! objects {
    ($($name:ident($type:ty) = $form:expr;)*) => {$(
        pub fn $name(value: &$type) -> Value {
            object($form, value)
        }
    )*};
}

objects! {
    page(Searched) = search::PAGE;
    causes(Searched) = search::CAUSES;
    counted(Searched) = search::COUNTED;
    changed(Changed) = search::CHANGED;
    finished(Finished) = history::FINISHED;
    jobs_found(JobsFound) = job_history::FOUND;
    job_record(JobRecordShown) = job_history::SHOWN;
    retention(Retention) = job_history::RETENTION;
    retentions(Retentions) = job_history::RETENTIONS;
    erased(JobsErased) = job_history::ERASED;
    rerun(JobRerun) = reruns::RERUN;
    reruns((RerunPlan, u64)) = reruns::RERUNS;
    workers(Workers) = workers::WORKERS;
    traffic(History) = history::QUEUE_TRAFFIC;
    timeline(Timeline) = history::TIMELINE;
    topic_declared(TopicDeclared) = topics::DECLARED;
    published(Publication) = topics::PUBLISHED;
    subscribed((QueueSubscribed, Option<String>)) = topics::SUBSCRIBED;
    unsubscribed(QueueUnsubscribed) = topics::UNSUBSCRIBED;
    topic_summary(TopicLine) = topics::TOPIC_SUMMARY;
    topic(TopicDescribed) = topics::SHOWN;
    feed(Feed) = queries::FEED;
    topic_deleted(Deleted) = topics::DELETED;
}
