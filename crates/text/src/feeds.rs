//! Warns that a command about a whole queue leaves out what is on its way there. REST and the command line share this.

use trine_protocol::operations::{self, Call};
use trine_protocol::queue::{Feed, Flow};

fn warning(sentences: Vec<String>, consequence: &str) -> Option<String> {
    (!sentences.is_empty()).then(|| format!("{}; {consequence}", sentences.join("; ")))
}

/// For a queue that is deleted, or loses its declaration.
pub async fn of_removal(node: &dyn Call, groups: u32, queue: &str) -> Option<String> {
    let feeds = operations::feeds(node, groups, queue).await.feeds;
    let creates_queue = feeds.iter().any(|feed| [Feed::TOPIC, Feed::SCHEDULE].contains(&feed.kind.as_str()));
    let consequence = match creates_queue {
        true => "unless you end that, the queue goes on filling without its settings",
        false => "those messages stay at their source until the queue is declared again",
    };
    warning(feeds.iter().map(|feed| format!("{} still sends to this queue", feed.source())).collect(), consequence)
}

/// For a command that empties a queue.
pub async fn of_emptying(node: &dyn Call, groups: u32, queue: &str) -> Option<String> {
    let feeds = operations::feeds(node, groups, queue).await.feeds;
    let waiting = feeds.iter().filter(|feed| feed.waiting > 0);
    warning(waiting.map(Feed::to_string).collect(), "those messages will still arrive")
}

/// For a queue that gets this flow.
pub async fn of_flow(node: &dyn Call, groups: u32, queue: &str, flow: Flow) -> Option<String> {
    let consequence = match flow {
        Flow::Open => return None,
        Flow::Paused => "messages go on arriving during the pause",
        Flow::Draining => "messages wait at their source until the queue is open again",
    };
    warning(operations::feeds(node, groups, queue).await.feeds.iter().map(Feed::to_string).collect(), consequence)
}
