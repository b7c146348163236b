//! Lists what this group sends to a queue of any group.

use trine_protocol::placement::partition;
use trine_protocol::queue::{Feed, Feeds, Flow};

use crate::lifecycle::Engine;

/// `dead_to` is the queue's dead-letter queue, if the asker knows it.
pub(crate) fn list(Engine { store, jobs, .. }: &Engine, name: &str, dead_to: &str) -> Feeds {
    let mut feeds = Feeds::default();
    // Topics and moves choose the partition of each message.
    let whole = partition(name).map_or(name, |(whole, _)| whole);
    for (topic, subscription) in jobs.topics.of_queue(whole) {
        let is_paused = store.queues.get(topic).is_some_and(|topic| topic.flow() == Flow::Paused);
        let error = if is_paused { "the topic is paused" } else { &subscription.last_error };
        feeds.add(Feed::new(Feed::TOPIC, topic, jobs.topics.whole_backlog(subscription), error));
    }
    for source in store.profiles.sources(name, "") {
        let waiting = store.queues.get(&source).map_or(0, |queue| queue.dead.len() as u64);
        let error = store.profiles.get(&source).map_or("", |profile| &profile.trouble);
        feeds.add(Feed::new(Feed::DEAD_LETTERS, &source, waiting, error));
    }
    for (source, number) in jobs.moves.due().keys() {
        let Some(task) = store.profiles.running_task(source).filter(|task| task.task == *number) else { continue };
        let goes_back_here = task.to.is_empty()
            && **source == *dead_to
            && jobs.streams.task_source(source).is_none_or(|only| only == name || only == whole);
        if task.to == name || task.to == whole || goes_back_here {
            feeds.add(Feed::new(Feed::MOVE, source, task.messages.saturating_sub(task.moved), &task.trouble));
        }
    }
    for (schedule, error) in jobs.schedules.of_queue(name) {
        feeds.add(Feed::new(Feed::SCHEDULE, schedule, 0, error));
    }
    feeds
}
