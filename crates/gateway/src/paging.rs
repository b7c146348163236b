//! The listings that come in pages, such as queues and locks. The last name of a page is the cursor of the next.

use trine_protocol::cache::ListKeys;
use trine_protocol::limits::{FENCES_LISTED_MAX, KEYS_MAX, LOCKS_SHOWN_MAX, QUEUES_LISTED_MAX};
use trine_protocol::lock::{FenceView, ListFences, ListLocks, LockView};
use trine_protocol::operations::{Call, ask};
use trine_protocol::queue::{ListLosses, ListQueues, ListTopics, Loss, QueueLine, TopicLine};
use trine_protocol::{Error, Rpc};

/// Passes each item of a listing to `visit`, from its start. Only one page is in memory at a time.
pub async fn each<L: Listing>(
    node: &dyn Call,
    listing: L,
    visit: &mut (dyn FnMut(L::Item) + Send),
) -> Result<(), Error> {
    let mut next = Some(String::new());
    while let Some(after) = next {
        let (items, more) = L::items(ask(node, listing.after(after)).await?);
        next = items.last().filter(|_| more).map(|last| L::name(last).to_owned());
        items.into_iter().for_each(&mut *visit);
    }
    Ok(())
}

/// All items of a listing whose pages need no request to another node.
pub fn all<L: Listing>(listing: &L, read_page: impl Fn(&L) -> L::Answer) -> Vec<L::Item> {
    let mut all = Vec::new();
    let mut next = Some(String::new());
    while let Some(after) = next {
        let (items, more) = L::items(read_page(&listing.after(after)));
        next = items.last().filter(|_| more).map(|last| L::name(last).to_owned());
        all.extend(items);
    }
    all
}

/// A request for a page of items that are ordered by name.
pub trait Listing: Rpc + Sync {
    type Item: Send;
    const ITEMS_MAX: usize;

    /// The same request with another cursor.
    fn after(&self, after: String) -> Self;
    /// The items of a page, and whether more follow.
    fn items(page: Self::Answer) -> (Vec<Self::Item>, bool);
    fn name(item: &Self::Item) -> &str;
}

macro_rules! listings {
    ($($request:ident: $items:ident of $item:ty, $max:ident $(, by $name:ident)?;)*) => {
        $(impl Listing for $request {
            type Item = $item;
            const ITEMS_MAX: usize = $max;

            fn after(&self, after: String) -> Self {
                let mut next = self.clone();
                next.after = after;
                next
            }

            fn items(page: Self::Answer) -> (Vec<$item>, bool) {
                (page.$items, page.more)
            }

            fn name(item: &$item) -> &str {
                item$(.$name)?.as_str()
            }
        })*
    };
}

listings! {
    ListQueues: queues of QueueLine, QUEUES_LISTED_MAX, by queue;
    ListTopics: topics of TopicLine, QUEUES_LISTED_MAX, by topic;
    ListLosses: losses of Loss, QUEUES_LISTED_MAX, by queue;
    ListLocks: locks of LockView, LOCKS_SHOWN_MAX, by lock;
    ListFences: fences of FenceView, FENCES_LISTED_MAX, by resource;
    ListKeys: keys of String, KEYS_MAX;
}
