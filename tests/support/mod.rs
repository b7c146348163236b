//! Stand-ins and generators that the tests of several subjects share.

pub(crate) mod fake;
pub(crate) mod help;
pub(crate) mod largest;
pub(crate) mod load;
pub(crate) mod preload;
