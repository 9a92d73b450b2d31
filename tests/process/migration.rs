//! Bridges and imports from other brokers.

mod bridges;
mod import;
