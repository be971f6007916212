//! Opens a notebook in the browser.

use muster_client::Client;

use crate::args::{Global, OpenNotebook};
use crate::exit::Failure;

pub(super) async fn open(_: &Global, _: &Client, _: &OpenNotebook) -> Result<(), Failure> {
    Err(Failure::usage("the gateway does not serve notebooks"))
}
