//! The ways to deploy a cluster: Compose and Kubernetes.

mod compose;
mod pods;
