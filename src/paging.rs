//! The listings that come in pages: queues, locks, fences and keys. The last name of a page is the cursor of the next.

use trine_protocol::cache::ListKeys;
use trine_protocol::limits::{FENCES_LISTED_MAX, KEYS_MAX, LOCKS_SHOWN_MAX, QUEUES_LISTED_MAX};
use trine_protocol::lock::{FenceView, ListFences, ListLocks, LockView};
use trine_protocol::operations::{Call, ask};
use trine_protocol::queue::{ListQueues, QueueLine};
use trine_protocol::{Error, Rpc};

/// Passes each item of a listing to `visit`, from its start. Only one page is in memory at a time.
pub(crate) async fn each<L: Listing>(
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

/// A request for a page of items that are ordered by name.
pub(crate) trait Listing: Rpc + Sync {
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
                Self { after, ..self.clone() }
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
    ListLocks: locks of LockView, LOCKS_SHOWN_MAX, by lock;
    ListFences: fences of FenceView, FENCES_LISTED_MAX, by resource;
    ListKeys: keys of String, KEYS_MAX;
}
