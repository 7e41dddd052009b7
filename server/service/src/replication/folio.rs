//! Sends a stream to a Folio server, which discards duplicates by their stream and their source position.

use std::sync::Arc;

use folio_broker::{Message, Position};
use folio_wire::message;
use folio_wire::protocol::command::{self, ErrorCode};

use super::link::{Link, Report, Reports};
use super::markers::{MARKER_SEQUENCE, Markers};
use super::peer::Peer;
use super::sender::{Opened, Route, Sender};
use super::stream::{Acknowledger, Batches};
use crate::config::Settings;

/// Opens the stream on `entry`, the link to the cluster's address, or else at the broker that owns the topic.
pub(super) async fn open<'a>(
    route: &Route<'a>,
    peer: &Peer,
    settings: &Arc<Settings>,
    entry: &Arc<Link>,
) -> Result<Opened<'a>, String> {
    let mut opened = route.open(entry, command::Producer::default()).await;
    if opened.as_ref().is_err_and(|refusal| refusal.code == ErrorCode::ServiceNotReady) {
        let owner = peer.link_to_owner(settings, entry, &route.destination).await?;
        if !Arc::ptr_eq(&owner, entry) {
            opened = route.open(&owner, command::Producer::default()).await;
        }
    }

    let opened = opened.map_err(|refusal| refusal.message)?;
    if opened.last_position.is_none() {
        opened.sender.close().await;
        return Err("the destination's version of Folio does not support replication".to_owned());
    }
    Ok(opened)
}

/// Sends the batches in order, until the stream fails or an entry cannot be sent.
pub(super) async fn send(
    sender: &mut Sender<'_>,
    reports: Reports,
    batches: Batches,
    markers: Markers,
    acknowledger: &Acknowledger,
) -> Result<(), String> {
    tokio::select! {
        biased;
        cause = acknowledge(reports, acknowledger) => Err(cause),
        sent = send_batches(sender, batches, markers) => sent,
    }
}

/// Acknowledges the position of each receipt, which covers all earlier entries. Returns why the stream has failed.
async fn acknowledge(mut reports: Reports, acknowledger: &Acknowledger) -> String {
    loop {
        match reports.next().await {
            Report::Receipt(receipt) => acknowledger.acknowledge(Position {
                ledger: receipt.sequence_id.cast_signed(),
                entry: receipt.highest_sequence_id().cast_signed(),
            }),
            Report::Refused(error) => return error.message,
            Report::Closed(cause) => return cause,
        }
    }
}

async fn send_batches(
    sender: &mut Sender<'_>,
    mut batches: Batches,
    mut markers: Markers,
) -> Result<(), String> {
    loop {
        // Markers go first, because the stream's announcement must precede its entries.
        let batch = tokio::select! {
            biased;
            Some(marker) = markers.next() => {
                let entry = marker.encode(&sender.route.header.source_cluster).map_err(|error| error.to_string())?;
                sender.write(message!(command::Send { sequence_id: MARKER_SEQUENCE }), &entry).await?;
                sender.flush().await?;
                continue;
            }
            batch = batches.recv() => batch,
        };

        let Some(batch) = batch else { return Ok(()) };
        for entry in batch {
            if let Err(cause) = write(sender, &entry).await {
                sender.flush().await?;
                return Err(format!("cannot send entry {}: {cause}", entry.position));
            }
        }
        sender.flush().await?;
    }
}

async fn write(sender: &mut Sender<'_>, entry: &Message) -> Result<(), String> {
    let payload = sender.with_remote_schema(&entry.payload).await?;
    let send = message!(command::Send {
        sequence_id: entry.position.ledger.cast_unsigned(),
        highest_sequence_id: Some(entry.position.entry.cast_unsigned()),
    });
    sender.write(send, &payload).await
}
