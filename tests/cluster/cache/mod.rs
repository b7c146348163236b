//! The cache.
//!
//! | file | promise |
//! | --- | --- |
//! | `eviction` | a full cache evicts marked values, least used first, and nothing else |
//! | `explain` | each node tells the state of a key and why; only a person gives up what a dead node owns |
//! | `former_owners` | an operator's removal or replacement of a node releases its keys, and nothing else does |
//! | `fresh` | callers read a value that is due for a refresh while one of them makes the next one |
//! | `hits` | read hits send nothing, end with the bus lease, and are never stale |
//! | `key_batches` | a batch of cache writes takes one entry a group, leaves no old copy, and outlives its leader |
//! | `lifetime` | a value keeps its bytes under a new time to live, or ends with a grant; a watch misses no change |
//! | `memory` | a node takes the memory that it counts; large values lie on disk, and survive snapshots and backups |
//! | `near` | copies in clients are never stale and end with their lease |
//! | `operations` | compare-and-swap, additions, time to live, fill leases, several keys at once: from every node |
//! | `owner` | a dirty line of a dead node is refused, and comes back with the node |
//! | `redis` | with Redis as main memory, writes by other programs are seen by every node, and writes during an outage arrive later |
//! | `redis_faults` | a Redis that is silent, a replica, full or written by others leaves no old copy and no unnoticed write |
//! | `redis_leaving` | a cluster can stop using Redis, and keeps every value and its expiry |
//! | `redis_limits` | Redis decides the users' keys, and nothing that coordination rests on |
//! | `write_through` | by default a write survives the loss of its node, and the writes of a hot key share entries |

mod eviction;
mod explain;
mod former_owners;
mod fresh;
mod hits;
mod key_batches;
mod lifetime;
mod memory;
mod near;
mod operations;
mod owner;
mod prefixes;
mod redis;
mod redis_faults;
mod redis_leaving;
mod redis_limits;
mod write_through;
