//! Backups, damage, and disks that are lost, full or hang.
//!
//! | file | promise |
//! | --- | --- |
//! | `backup` | a backup under load has everything acknowledged before it, and can be restored; damage is found |
//! | `damage` | a start, a backup or a recovery that refuses damaged data changes no file; one command brings the node back |
//! | `erasure` | an erased job leaves every file of every node, and enters no later backup |
//! | `full` | a node without room refuses what grows, and takes what makes room |
//! | `hangs` | a node says that its disk does not answer; a log that nobody reads stops nothing |
//! | `job_data` | the steps, progress and events of a job outlive an outage, a move to another group and a restore |
//! | `moving` | a backup holds the messages that move between groups while it runs |
//! | `refusals` | a node that cannot start says why in one line and writes nothing; malformed bytes cost nothing |
//! | `repairs` | a damaged body is replaced with a copy from another node, and ends no process |
//! | `restores` | a restore and a recovery keep the shape, the ids of SQS and the owner of files; tokens never fall; backups stay private |
//! | `ways_out` | lost disks and flipped bits have a way out; a backup needs no leader, no running node, and one port |

mod backup;
mod damage;
mod erasure;
mod full;
mod hangs;
mod job_data;
mod moving;
mod refusals;
mod repairs;
mod restores;
mod unattended;
mod ways_out;
