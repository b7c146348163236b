//! What the built binary is compared with: the interface of the releases, and the manual. `trine-tidy` has the rules
//! that need no binary.

mod docs;
mod surface;
