//! Converts between protobuf messages and HTTP requests and responses, as LND's REST gateway does.
//!
//! * [`url`], [`fields`] and [`read`] parse a request message from a URL or a JSON body.
//! * [`json`] and [`refusal`] write responses and errors.

pub mod fields;
pub mod json;
pub mod read;
pub mod refusal;
pub mod url;
