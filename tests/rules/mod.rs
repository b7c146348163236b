//! What the built binary is compared with: the interface of the releases, and the manual. `trine-repo-checks` has the rules
//! that need no binary.

mod docs;
mod surface;
