//! The commands of `holdfast`.

mod command_tls;
pub(crate) mod commands;
mod escaping;
mod tls_check;
