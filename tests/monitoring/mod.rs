//! What an operator watches: metrics, dashboards and the doctor.

mod dashboards;
mod doctor;
mod metrics;
