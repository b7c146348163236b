//! The table of unanswered requests: those of this node's clients, and its own.

use std::collections::{BTreeMap, BTreeSet};

use trine_primitives::ledger::{self, Fill, Ledger, Payer, Usage};
use trine_protocol::{Error, Request};

use crate::answer::CacheReply;
use crate::asker::{Asker, Ticket};
use crate::claim;
use crate::effect::RequestId;
use crate::requests::own_sessions::SessionSlot;
use crate::stream::Position;

/// The ids grow in the order of arrival.
#[derive(Debug, Default)]
pub(super) struct Table {
    /// Boxed, because the tree moves its values with every change.
    entries: BTreeMap<u64, Box<Entry>>,
    last_id: u64,
    /// How many of them may wait for long.
    long: usize,
    /// How many count against the limit for short requests.
    short: usize,
    /// How many are this node's reads of watched keys. They do not count against the limit: their watches already do,
    /// and after a failover all watched keys are read at once.
    watch_reads: usize,
    by_deadline: BTreeSet<(u64, u64)>,
    /// Those for the leader, by the time at which they are sent (again).
    by_send: BTreeSet<(u64, u64)>,
    /// Those that can win something, by their clients' numbers: see `gone`.
    by_client: BTreeMap<RequestId, u64>,
    ledger: Ledger,
}

#[derive(Debug)]
pub(super) struct Entry {
    /// None for a command of the node itself, and for a request that its client has abandoned.
    pub(super) client: Option<RequestId>,
    payer: Payer,
    deadline_us: u64,
    /// Present for new work. A request that waits at the leader gives it back when it hears of that.
    pub(super) ticket: Option<Ticket>,
    pub(super) kind: Kind,
}

impl Entry {
    /// The limit that it counts against. None for short new work, which has its window, so that a flood leaves room
    /// for the rest.
    #[inline]
    fn table(&self) -> Option<ledger::Table> {
        match (self.kind.is_long(), self.ticket) {
            (true, _) => Some(ledger::Table::Waits),
            (false, None) => Some(ledger::Table::Requests),
            (false, Some(_)) => None,
        }
    }
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly every one is the large one, and its entry is boxed")]
pub(super) enum Kind {
    /// This node's cache answers it.
    Cache(CacheReply),
    /// The group's leader answers it.
    Leader(LeaderRequest),
}

impl Kind {
    fn is_long(&self) -> bool {
        match self {
            Self::Leader(sent) => sent.request.effect().waits,
            Self::Cache(reply) => matches!(reply, CacheReply::Watch),
        }
    }

    fn is_watch_read(&self) -> bool {
        matches!(self, Self::Cache(CacheReply::WatchRead(_)))
    }

    /// Whether the request ends if its client is gone: it can win something that has to go back, or it only waits.
    fn follows_client(&self) -> bool {
        match self {
            Self::Cache(reply) => matches!(reply, CacheReply::Fill | CacheReply::Watch),
            Self::Leader(sent) => claim::wins(&sent.request),
        }
    }
}

/// A request that the leader answers.
#[derive(Debug)]
pub(super) struct LeaderRequest {
    pub(super) request: Request,
    /// None until this node's own session is open.
    pub(super) slot: Option<SessionSlot>,
    /// The slot belongs to one of this node's own sessions, not to a session of the client.
    pub(super) own_session: bool,
    /// Its position in the current stream.
    pub(super) position: Option<Position>,
    /// How often the request was sent.
    pub(super) sends: u32,
    /// When the request is sent next. Change it through [`Table::send_at`].
    send_us: u64,
    /// The leader has reported that the request waits there, and will answer without another send.
    pub(super) waits_at_leader: bool,
    /// Present if the client sent an `AcquireInLine`. The request is then the acquire that it wraps.
    pub(super) keep_ms: Option<u32>,
    /// This node is about to stop, and has asked the leader to end the wait of this acquire.
    pub(super) is_interrupted: bool,
}

impl LeaderRequest {
    pub(super) fn new(request: Request, slot: Option<SessionSlot>, own_session: bool, send_us: u64) -> Self {
        Self {
            request,
            slot,
            own_session,
            position: None,
            sends: 0,
            send_us,
            waits_at_leader: false,
            keep_ms: None,
            is_interrupted: false,
        }
    }
}

impl Table {
    /// The ids begin after `first`.
    pub(super) fn new(first: u64) -> Self {
        Self { last_id: first, ..Self::default() }
    }

    /// Whether no client waits for an answer, and no undelivered message or grant remains to be taken back.
    pub(super) fn is_settled(&self) -> bool {
        self.entries.values().all(|entry| match &entry.kind {
            Kind::Leader(sent) => {
                entry.client.is_none() && !claim::wins(&sent.request) && !claim::undoes(&sent.request)
            }
            Kind::Cache(_) => entry.client.is_none(),
        })
    }

    /// The long waits, and the other requests. Each kind has a limit of its own.
    fn fills(&self, max: usize) -> [Fill; 2] {
        [ledger::Table::Waits.at(self.long, max), ledger::Table::Requests.at(self.short - self.watch_reads, max)]
    }

    pub(super) fn check_room(&self, asker: &Asker, request: &Request, max: usize) -> Result<(), Error> {
        // Watches leave a quarter of the slots to the waits for messages and locks.
        let max = if matches!(request, Request::WatchKey(_)) { max - max / 4 } else { max };
        let [waits, others] = self.fills(max);
        let is_long = request.effect().waits && !matches!(request, Request::GetOrFill(_));
        match (is_long, asker.ticket) {
            (true, _) => self.ledger.check_for(&asker.payer, waits, 1),
            (false, None) => self.ledger.check_for(&asker.payer, others, 1),
            (false, Some(_)) => Ok(()),
        }
    }

    pub(super) fn usage(&self, max: usize) -> impl Iterator<Item = Usage> {
        self.fills(max).into_iter().flat_map(|fill| self.ledger.usage(fill))
    }

    /// A number that no other request of this node has had since its start.
    pub(super) fn next_id(&self) -> u64 {
        self.last_id + 1
    }

    /// Who pays for the request with this id.
    pub(super) fn payer(&self, id: u64) -> &Payer {
        self.entries.get(&id).map_or(Payer::NOBODY, |entry| &entry.payer)
    }

    /// Adds a client's request, and returns its id.
    pub(super) fn insert(&mut self, asker: Asker, kind: Kind) -> u64 {
        let Asker { client, deadline_us, payer, ticket, .. } = asker;
        self.add(Box::new(Entry { client: Some(client), payer, deadline_us, ticket, kind }))
    }

    /// Adds a request of the node itself, and returns its id.
    pub(super) fn insert_own(&mut self, deadline_us: u64, kind: Kind) -> u64 {
        self.add(Box::new(Entry { client: None, payer: Payer::default(), deadline_us, ticket: None, kind }))
    }

    fn add(&mut self, entry: Box<Entry>) -> u64 {
        if let Some(table) = entry.table() {
            self.ledger.add(table, entry.payer.identity(), 1);
            *self.count_of(table) += 1;
        }
        self.last_id += 1;
        let id = self.last_id;
        self.by_deadline.insert((entry.deadline_us, id));
        if let Kind::Leader(sent) = &entry.kind {
            self.by_send.insert((sent.send_us, id));
        }
        self.watch_reads += usize::from(entry.kind.is_watch_read());
        if let Some(client) = entry.client
            && entry.kind.follows_client()
        {
            self.by_client.insert(client, id);
        }
        self.entries.insert(id, entry);
        id
    }

    fn count_of(&mut self, table: ledger::Table) -> &mut usize {
        if table == ledger::Table::Waits { &mut self.long } else { &mut self.short }
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<Entry> {
        let entry = self.entries.remove(&id)?;
        if let Some(table) = entry.table() {
            self.ledger.remove(table, entry.payer.identity(), 1);
            *self.count_of(table) -= 1;
        }
        self.by_deadline.remove(&(entry.deadline_us, id));
        if let Kind::Leader(sent) = &entry.kind {
            self.by_send.remove(&(sent.send_us, id));
        }
        self.watch_reads -= usize::from(entry.kind.is_watch_read());
        if let Some(client) = entry.client {
            self.by_client.remove(&client);
        }
        Some(*entry)
    }

    /// Takes the ticket of a request that waits at the leader.
    pub(super) fn take_ticket_of_wait(&mut self, id: u64) -> Option<Ticket> {
        self.entries.get_mut(&id).filter(|entry| entry.kind.is_long())?.ticket.take()
    }

    pub(super) fn tickets(&self) -> impl Iterator<Item = Ticket> {
        self.entries.values().filter_map(|entry| entry.ticket)
    }

    /// Takes the client off a request, which then stays until this time at the latest.
    pub(super) fn abandon(&mut self, id: u64, deadline_us: u64) -> Option<RequestId> {
        let client = self.entries.get_mut(&id)?.client.take()?;
        self.by_client.remove(&client);
        self.set_deadline(id, deadline_us);
        Some(client)
    }

    pub(super) fn set_deadline(&mut self, id: u64, deadline_us: u64) {
        if let Some(entry) = self.entries.get_mut(&id) {
            self.by_deadline.remove(&(entry.deadline_us, id));
            entry.deadline_us = deadline_us;
            self.by_deadline.insert((deadline_us, id));
        }
    }

    /// Whether a client waits for the answer to this request.
    pub(super) fn has_client(&self, id: u64) -> bool {
        self.entries.get(&id).is_some_and(|entry| entry.client.is_some())
    }

    /// The requests for whose answer a client waits, in the order of arrival.
    pub(super) fn of_clients(&self) -> Vec<u64> {
        self.entries.iter().filter(|(_, entry)| entry.client.is_some()).map(|(id, _)| *id).collect()
    }

    /// The requests of clients that the cache answers, except watches, which outlast a bus lease.
    pub(super) fn of_cache_clients(&self) -> Vec<u64> {
        let is_meant = |entry: &Entry| matches!(entry.kind, Kind::Cache(_)) && !entry.kind.is_long();
        self.of_clients().into_iter().filter(|id| is_meant(&self.entries[id])).collect()
    }

    pub(super) fn watches(&self) -> Vec<u64> {
        let watches = self.entries.iter().filter(|(_, entry)| matches!(entry.kind, Kind::Cache(CacheReply::Watch)));
        watches.map(|(id, _)| *id).collect()
    }

    pub(super) fn check_invariants(&self) {
        let count = |which: fn(&Kind) -> bool| self.entries.values().filter(|entry| which(&entry.kind)).count();
        assert_eq!(self.long, count(Kind::is_long), "long waits");
        let short = self.entries.values().filter(|entry| entry.table() == Some(ledger::Table::Requests));
        assert_eq!(self.short, short.count(), "short requests");
        assert_eq!(self.watch_reads, count(Kind::is_watch_read), "reads of watched keys");
        assert_eq!(self.by_send.len(), count(|kind| matches!(kind, Kind::Leader(_))), "times to send");
        assert_eq!(self.by_deadline.len(), self.entries.len(), "deadlines");
        for (client, id) in &self.by_client {
            assert_eq!(self.entries[id].client, Some(*client), "the client of request {id}");
        }
    }

    /// The request of this client, if it can win something.
    pub(super) fn of_client(&self, client: RequestId) -> Option<u64> {
        self.by_client.get(&client).copied()
    }

    /// The request with this id, if the leader answers it.
    pub(super) fn for_leader(&self, id: u64) -> Option<&LeaderRequest> {
        match &self.entries.get(&id)?.kind {
            Kind::Leader(sent) => Some(sent),
            Kind::Cache(_) => None,
        }
    }

    /// Like [`Self::for_leader`], but mutable.
    pub(super) fn for_leader_mut(&mut self, id: u64) -> Option<&mut LeaderRequest> {
        match &mut self.entries.get_mut(&id)?.kind {
            Kind::Leader(sent) => Some(sent),
            Kind::Cache(_) => None,
        }
    }

    pub(super) fn send_at(&mut self, id: u64, at_us: u64) {
        if let Some(sent) = self.for_leader_mut(id) {
            let before_us = std::mem::replace(&mut sent.send_us, at_us);
            self.by_send.remove(&(before_us, id));
            self.by_send.insert((at_us, id));
        }
    }

    /// Whether no request times out or is sent until this instant.
    pub(super) fn rests(&self, until_us: u64) -> bool {
        self.overdue(until_us).is_none() && self.by_send.first().is_none_or(|(send_us, _)| *send_us > until_us)
    }

    /// The first request whose deadline has passed.
    pub(super) fn overdue(&self, now_us: u64) -> Option<u64> {
        self.by_deadline.first().filter(|(deadline_us, _)| *deadline_us <= now_us).map(|(_, id)| *id)
    }

    /// The requests that have to be sent (again) now, in the order of arrival.
    pub(super) fn due(&self, now_us: u64) -> Vec<u64> {
        let due = self.by_send.iter().take_while(|(send_us, _)| *send_us <= now_us);
        let mut due: Vec<u64> = due.map(|(_, id)| *id).collect();
        due.sort_unstable();
        due
    }

    /// The matching requests for the leader, in the order of arrival.
    pub(super) fn matching(&self, which: fn(&LeaderRequest) -> bool) -> Vec<u64> {
        let matches = |entry: &Entry| matches!(&entry.kind, Kind::Leader(sent) if which(sent));
        self.entries.iter().filter(|(_, entry)| matches(entry)).map(|(id, _)| *id).collect()
    }
}
