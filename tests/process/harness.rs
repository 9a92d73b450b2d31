//! Code that the scenarios share.

pub(crate) mod access;
pub(crate) mod boundary;
pub(crate) mod bulk;
pub(crate) mod cases;
pub(crate) mod exchange;
pub(crate) mod launcher;
pub(crate) mod load;
pub(crate) mod mosquitto;
pub(crate) mod operator;
pub(crate) mod resumption_time;
pub(crate) mod scene;
