//! Building blocks that do not depend on the rest of the broker: clocks, files and text formats.

pub(crate) mod audit;
pub(crate) mod clock;
pub(crate) mod data_dir;
pub(crate) mod events;
pub(crate) mod file_system;
pub(crate) mod file_watch;
pub(crate) mod memory;
pub(crate) mod network;
pub(crate) mod pattern;
pub(crate) mod pem;
pub(crate) mod postgres_url;
pub(crate) mod printable;
pub(crate) mod proto;
pub(crate) mod public_key;
pub(crate) mod reason_code;
pub(crate) mod redaction;
pub(crate) mod retry_after;
pub(crate) mod secret_url;
pub(crate) mod server_url;
pub(crate) mod text_file;
pub(crate) mod thresholds;
pub(crate) mod ticks;
pub(crate) mod timestamp;
pub(crate) mod token_bucket;
pub(crate) mod version;
pub(crate) mod warning_limit;
