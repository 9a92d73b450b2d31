//! Bridges and imports from other brokers.

mod bridge_outages;
mod bridges;
mod differential;
mod import;
