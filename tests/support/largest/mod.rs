//! Makes requests with each field at its largest size and count, and beyond it.
//!
//! Nothing here names a command or a route. `commands` reads `protocol/schema.json` and asks `Request::check` for the
//! limits, and `routes` reads a node's OpenAPI description. So a new command or route is covered without a line here.
//!
//! Texts consist of a control character, which takes six bytes in JSON and in a log. No node or host has such a name.

pub(crate) mod commands;
pub(crate) mod routes;
