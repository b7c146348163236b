//! Who may do what, and how much.
//!
//! | file | promise |
//! | --- | --- |
//! | `permissions` | each command and each route needs its permissions; one greedy client does not slow others down |
//! | `ports` | each port admits only the callers that the settings name, and a node that would be open exits |
//! | `revoked` | connections, messages, waits and copies end with a token, a permission or a CA; a team lists its own names |
//! | `sizes` | every command and route at its largest and beyond leaves a node within its memory; the audit log counts a flood |
//! | `strangers` | 20,000 hostile connections take no more memory than the node states, and neither clients nor nodes suffer |
//! | `tls` | a cluster that requires TLS works with certificates from `trine cert`, and refuses others with the reason |
//! | `troubles` | the doctor and the console name a client that keeps being refused, or whose certificate ends soon |

mod permissions;
mod ports;
mod quotas;
mod revoked;
mod sizes;
mod strangers;
mod tls;
mod troubles;
