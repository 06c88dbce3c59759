//! Inbound connections of members.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quinn::VarInt;
use tokio::task::JoinSet;

use crate::limits::{CONNECTION_WINDOW_BYTES, HANDSHAKE_DEADLINE, STREAM_WINDOW_BYTES};
use crate::quic::answers::{AnswerQueue, QuicReply};
use crate::quic::frame::{Frame, FrameTooLong, MessageDecoder};
use crate::quic::inbound_connections::InboundConnection;
use crate::quic::inbox::PeerInboxUsage;
use crate::quic::members::QuicTransportInner;
use crate::quic::peer::STREAM_HEADER_BYTES;
use crate::quic::throttled_log::ThrottledKind;
use crate::quic::{AuthenticatedPeer, CloseReason, PeerAuthorizer, dial};
use crate::transport::{InboundMessage, Lane};

/// Why an inbound connection is rejected.
#[derive(Debug, thiserror::Error)]
enum ConnectionRejected {
    #[error("no certificate")]
    NoCertificate,
    #[error("{0}")]
    NotAdmitted(String),
}

fn authorize_connection(
    connection: &quinn::Connection,
    authorizer: &dyn PeerAuthorizer,
) -> Result<InboundConnection, ConnectionRejected> {
    let certificate = dial::peer_certificate(connection).ok_or(ConnectionRejected::NoCertificate)?.to_vec();
    let AuthenticatedPeer { peer, may_lead } =
        authorizer.authorize(&certificate).map_err(ConnectionRejected::NotAdmitted)?;
    let (connection, address) = (connection.clone(), connection.remote_address());
    Ok(InboundConnection { peer, may_lead: AtomicBool::new(may_lead), certificate, connection, address })
}

/// Accepts or rejects a connection, and receives its messages. `handshake` is a permit that is held until the first
/// message.
pub(super) async fn serve_member(shared: Arc<QuicTransportInner>, connection: quinn::Connection, handshake: impl Send) {
    let inbound = match authorize_connection(&connection, &*shared.authorizer) {
        Ok(inbound) => Arc::new(inbound),
        Err(refusal) => {
            shared.log.report(ThrottledKind::PeerRejected, connection.remote_address(), &refusal);
            CloseReason::Refused.close(&connection, &refusal.to_string());
            return;
        }
    };
    connection.set_max_concurrent_bi_streams(VarInt::from_u32(Lane::ALL.len() as u32));
    connection.set_receive_window(VarInt::from_u32(CONNECTION_WINDOW_BYTES));
    // Wait for the first bytes before this connection replaces another. A peer that tries two addresses at once
    // drops one of its two connections.
    let first = match tokio::time::timeout(HANDSHAKE_DEADLINE, read_stream_header(&connection)).await {
        Ok(Ok(first)) => first,
        Ok(Err(ConnectionEnd(None))) => return,
        Ok(Err(ConnectionEnd(Some(why)))) => return shared.close_for_violation(&connection, &why),
        Err(_elapsed) => return CloseReason::Idle.close(&connection, "no message received"),
    };
    if shared.is_closed() || !shared.inbound.insert(&inbound) {
        return CloseReason::Busy.close(&connection, "too many connections");
    }
    drop(handshake);
    if shared.is_closed() {
        // The transport was closed meanwhile and may have missed this connection.
        return shared.inbound.close();
    }
    shared.peer_connected(inbound.peer, first.instance);
    // The peer uses one socket for both directions, so its source address is where it can be reached.
    shared.authorizer.report_reached(inbound.peer, inbound.address);
    let ended = serve_lanes(&shared, &inbound, first).await;
    shared.inbound.remove(&inbound);
    match ended {
        ConnectionEnd(Some(why)) => shared.close_for_violation(&connection, &why),
        ConnectionEnd(None) => CloseReason::Done.close(&connection, ""),
    }
}

/// A stream whose header was read.
struct OpenedStream {
    lane: Lane,
    instance: u64,
    sender: quinn::SendStream,
    receiver: quinn::RecvStream,
}

/// How the peer violated the protocol, or `None` if the connection just ended.
struct ConnectionEnd(Option<String>);

async fn read_stream_header(connection: &quinn::Connection) -> Result<OpenedStream, ConnectionEnd> {
    let (sender, mut receiver) = connection.accept_bi().await.map_err(|_ended| ConnectionEnd(None))?;
    let mut header = [0; STREAM_HEADER_BYTES];
    receiver.read_exact(&mut header).await.map_err(|error| match error {
        quinn::ReadExactError::FinishedEarly(_) => ConnectionEnd(Some("a stream without a header".to_owned())),
        quinn::ReadExactError::ReadError(_) => ConnectionEnd(None),
    })?;
    let (lane, instance) = header.split_first().expect("the header has more than one byte");
    let lane = *Lane::ALL.get(usize::from(*lane)).ok_or_else(|| ConnectionEnd(Some(format!("unknown lane {lane}"))))?;
    let instance = u64::from_le_bytes(instance.try_into().expect("the instance id has eight bytes"));
    Ok(OpenedStream { lane, instance, sender, receiver })
}

/// Receives messages on all lanes until one of them ends. A lane lasts as long as its connection.
async fn serve_lanes(
    shared: &Arc<QuicTransportInner>,
    connection: &Arc<InboundConnection>,
    first: OpenedStream,
) -> ConnectionEnd {
    let mut lanes = JoinSet::new();
    let mut used = [false; Lane::ALL.len()];
    let mut next = Some(first);
    loop {
        if let Some(opened) = next.take() {
            if std::mem::replace(&mut used[opened.lane as usize], true) {
                return ConnectionEnd(Some("two streams for one lane".to_owned()));
            }
            lanes.spawn(serve_lane(shared.clone(), connection.clone(), opened));
        }
        tokio::select! {
            biased;
            Some(ended) = lanes.join_next() => return ended.unwrap_or(ConnectionEnd(None)),
            opened = read_stream_header(&connection.connection) => match opened {
                Ok(opened) => next = Some(opened),
                Err(ended) => return ended,
            }
        }
    }
}

async fn serve_lane(
    shared: Arc<QuicTransportInner>,
    connection: Arc<InboundConnection>,
    opened: OpenedStream,
) -> ConnectionEnd {
    let OpenedStream { lane, mut sender, receiver, .. } = opened;
    let answers = Arc::new(AnswerQueue::new(connection.address, shared.log.clone()));
    let ended = tokio::select! {
        biased;
        ended = read_messages(&shared, &connection, lane, receiver, &answers) => ended,
        ended = async {
            sender.write_all(&shared.instance_id.to_le_bytes()).await?;
            answers.write(&mut sender).await
        } => ConnectionEnd(ended.err().and_then(|error| match error {
            quinn::WriteError::Stopped(_) => Some("answers are not read".to_owned()),
            _ => None,
        })),
    };
    answers.close();
    ended
}

async fn read_messages(
    shared: &QuicTransportInner,
    connection: &InboundConnection,
    lane: Lane,
    mut stream: quinn::RecvStream,
    answers: &Arc<AnswerQueue>,
) -> ConnectionEnd {
    let share = Arc::new(PeerInboxUsage::default());
    let mut decoder = MessageDecoder::default();
    loop {
        let mut piece = match stream.read_chunk(STREAM_WINDOW_BYTES as usize, true).await {
            Ok(Some(chunk)) => chunk.bytes,
            Ok(None) => return ConnectionEnd(Some("a lane was closed".to_owned())),
            Err(quinn::ReadError::Reset(_)) => return ConnectionEnd(Some("a lane was reset".to_owned())),
            Err(_) => return ConnectionEnd(None),
        };
        loop {
            let Frame { call, body } = match decoder.next(&mut piece) {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(FrameTooLong(bytes)) => {
                    return ConnectionEnd(Some(format!("a message of {bytes} bytes is too long")));
                }
            };
            let reply = QuicReply { answers: answers.clone(), call };
            let may_lead = connection.may_lead.load(Ordering::Relaxed);
            let incoming = InboundMessage { from: connection.peer, may_lead, lane, message: body, reply };
            shared.inbox.push(incoming, &share, connection.address, &shared.log);
            share.wait_for_room().await;
        }
    }
}
