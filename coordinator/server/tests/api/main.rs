//! Tests of the coordinator's APIs, against a coordinator in the test's process.

mod access;
mod buckets;
mod connections;
mod deletion;
mod findings;
mod fixture;
mod manifests;
mod nodes;
mod pipelines;
mod quotas;
mod requests;
mod teams;
