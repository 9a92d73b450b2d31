//! The commands of `holdfast`.

mod command_tls;
pub(crate) mod commands;
mod tls_check;
