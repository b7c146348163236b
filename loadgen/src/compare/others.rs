//! The other systems of each row, as far as `--peers` and `--alone` allow.

use std::time::Duration;

use crate::cluster::Setup;

use super::clusters::Clusters;
use super::contenders::{Contender, RABBIT, Title, load_of};
use super::cost;
use super::peers::etcd::Etcd;
use super::peers::nats::{Nats, Pull};
use super::peers::postgres::Postgres;
use super::peers::rabbit::Rabbit;
use super::peers::redis::{Persistence, Redis};
use super::rows::{Kind, Load, Row};
use super::slow_disk::{Check, check_queues, check_store};
use super::{Arguments, Peer};

const ETCD: Title = ("etcd x3", "majority, flushed");
const NATS: Title = ("NATS JetStream x3", "majority, not flushed");
const NATS_SYNC: Title = ("NATS x3, sync always", "majority, flushed");
const POSTGRES: Title = ("Postgres x1", "one server, flushed");
const REDIS: Title = ("Redis x1, in memory", "one process, not on disk");
const REDIS_ALWAYS: Title = ("Redis x1, fsync always", "one process, flushed");

/// The port of a fresh Redis, without the offset.
const REDIS_PORT: u16 = 4_101;

/// The peers of a row.
pub(super) fn of(row: &'static Row, arguments: &Arguments, clusters: &Clusters) -> Vec<Contender> {
    let etcd = Etcd::new(&arguments.etcd);
    let redis = Redis::new(&arguments.redis, Persistence::None);
    let always = Redis::new(&arguments.redis_aof, Persistence::Always);
    let pull = if matches!(row.kind, Kind::Queue { batch } if batch > 1) { Pull::Batch } else { Pull::Stream };
    let nats = Nats::new(&arguments.nats, pull);
    let nats_sync = Nats::new(&arguments.nats_sync, pull);
    let postgres = Postgres::new(&arguments.postgres).notifying(row.kind == Kind::SendToStart);
    let all: Vec<(Peer, Contender)> = match row.kind {
        Kind::OwnLock | Kind::HotLock => vec![
            (Peer::Etcd, Contender::locks(ETCD, etcd, row)),
            (Peer::Redis, Contender::locks(REDIS, redis, row)),
            (Peer::RedisAof, Contender::locks(REDIS_ALWAYS, always, row)),
        ],
        Kind::Queue { .. } | Kind::Pipeline | Kind::SendToStart => vec![
            (Peer::Nats, Contender::queues(NATS, nats, row)),
            (Peer::NatsSync, Contender::queues(NATS_SYNC, nats_sync, row)),
            (Peer::Postgres, Contender::queues(POSTGRES, postgres, row)),
            (Peer::Rabbit, Contender::queues(RABBIT, Rabbit::new(&arguments.rabbit), row)),
            (Peer::Redis, Contender::queues(REDIS, redis, row)),
            (Peer::RedisAof, Contender::queues(REDIS_ALWAYS, always, row)),
        ],
        Kind::FanOut { queues } => {
            vec![(Peer::Rabbit, Contender::topics(RABBIT, Rabbit::new(&arguments.rabbit), queues, row))]
        }
        Kind::Hit => vec![(Peer::Redis, Contender::store(REDIS, redis, row))],
        Kind::OwnedWrite | Kind::SharedWrite => vec![
            (Peer::Redis, Contender::store(REDIS, redis, row)),
            (Peer::RedisAof, Contender::store(REDIS_ALWAYS, always, row)),
        ],
        Kind::KeyWrite { .. } | Kind::CopyHit | Kind::OneCopyWrite | Kind::TwoCopiesWrite | Kind::Limit => Vec::new(),
        Kind::Commit => vec![
            (Peer::Etcd, Contender::store(ETCD, etcd, row)),
            (Peer::RedisAof, Contender::store(REDIS_ALWAYS, always, row)),
            (Peer::Nats, Contender::queues(NATS, nats, row)),
            (Peer::NatsSync, Contender::queues(NATS_SYNC, nats_sync, row)),
        ],
        Kind::Load(whole) => {
            let load = load_of(row, arguments).unwrap_or(whole);
            vec![(Peer::RedisAof, fresh_redis(clusters.next(&arguments.redis_server), load, row))]
        }
        Kind::Idle => vec![
            (Peer::Etcd, idle(ETCD, arguments.etcd.clone())),
            (Peer::NatsSync, idle(NATS_SYNC, arguments.nats_sync.clone())),
            (Peer::Rabbit, idle(RABBIT, arguments.rabbit.clone())),
            (Peer::RedisAof, idle(REDIS_ALWAYS, vec![arguments.redis_aof.clone()])),
        ],
    };
    let is_chosen = |peer: &Peer| !arguments.alone && (arguments.peers.is_empty() || arguments.peers.contains(peer));
    all.into_iter().filter(|(peer, _)| is_chosen(peer)).map(|(_, contender)| contender).collect()
}

/// A check of the sync delay for each peer that syncs before it answers.
pub(super) fn checks(arguments: &Arguments, delay: Duration) -> Vec<(Title, Check)> {
    vec![
        (ETCD, check_store(Etcd::new(&arguments.etcd), delay)),
        (NATS_SYNC, check_queues(Nats::new(&arguments.nats_sync, Pull::Stream), delay)),
        (POSTGRES, check_queues(Postgres::new(&arguments.postgres), delay)),
        (RABBIT, check_queues(Rabbit::new(&arguments.rabbit), delay)),
        (REDIS_ALWAYS, check_store(Redis::new(&arguments.redis_aof, Persistence::Always), delay)),
    ]
}

fn idle(title: Title, addresses: Vec<String>) -> Contender {
    Contender::new(title, move |seconds, _| Box::pin(cost::idle(addresses.clone(), seconds)))
}

/// A new Redis for each run, with the binary, the directory and the ports of this setup.
fn fresh_redis(setup: Setup, load: Load, row: &'static Row) -> Contender {
    Contender::new(REDIS_ALWAYS, move |_, _| {
        let Setup { trine: binary, data_dir, port_offset, .. } = setup.clone();
        Box::pin(async move {
            let data_dir = data_dir.with_extension("redis");
            let (mut process, redis) = Redis::start(&binary, &data_dir, REDIS_PORT + port_offset).await?;
            let sample = cost::load(redis, load, row.clients).await;
            // If one of these fails, the next start says why.
            drop(process.kill().await);
            drop(std::fs::remove_dir_all(&data_dir));
            sample
        })
    })
}
