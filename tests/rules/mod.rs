//! The repository's own rules: its layout, its stable surface, and a manual that agrees with the code.

mod docs;
mod surface;
mod tidy;
