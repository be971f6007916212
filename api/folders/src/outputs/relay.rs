//! Joins the outputs of a listing into one stream, for readers that have no directory for them.

use std::io;

use muster_outputs::Rivals;
use muster_outputs::versions::Kind;
use muster_proto::v1::outputs_question::Operation;
use tokio::task::spawn_blocking;

use super::ask::{Answer, Failure};
use super::listing::Listing;
use super::{entry_without_content, with_path};
use crate::tree::chunks::{ChunkReader, produce};
use crate::tree::{self, Writer};

impl Listing {
    /// Streams the outputs as a [`tree`]. It ends with an error if a file cannot be read whole.
    pub fn into_tree(mut self, rivals: Rivals) -> Answer {
        produce(move |output| async move {
            self.join_equal_versions().await;
            let places = self.places(rivals);

            let mut files = Vec::new();
            let mut others = Vec::new();
            for (position, output) in self.outputs.iter().enumerate() {
                match (&output.kind, &places[position]) {
                    (_, None) => {}
                    (Kind::File { .. }, Some(_)) => files.push(position),
                    (_, Some(place)) => others.extend(entry_without_content(output, place)),
                }
            }

            let start = move || {
                let mut writer = Writer::new(output)?;
                others.iter().try_for_each(|entry| writer.add(entry, &mut io::empty()))?;
                io::Result::Ok(Box::new(writer))
            };
            let mut writer = spawn_blocking(start).await??;
            for (node, batch) in self.batches(files) {
                let paths: Vec<_> = batch.iter().filter_map(|at| places[*at].clone()).collect();
                let read = move |input: &mut ChunkReader| {
                    let missed = tree::read_chosen(input, &paths, |it, data| writer.add(it, data))?;
                    match missed.into_iter().next() {
                        Some((at, reason)) => Err(with_path(&paths[at])(io::Error::other(reason))),
                        None => Ok(writer),
                    }
                };
                let files = self.locations(&batch);
                writer = node.ask(Operation::Read, self.path.as_deref(), &files, read).await?;
            }
            spawn_blocking(move || writer.finish()).await?
        })
    }
}

impl From<Failure> for io::Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Node(gap) => Self::other(gap),
            Failure::Local(error) => error,
        }
    }
}
