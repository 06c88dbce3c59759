//! One call over HTTP, in either encoding: reads its requests and writes its answers, within the memory of its user.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::stream::{self, BoxStream, Stream, StreamExt as _};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::StatusCode;
use hyper::body::{Body as _, Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::json;

use crate::codec::{Codec, Message};
use crate::server::users::{Charge, User};
use crate::status::{Code, Status};

/// The memory that a call counts as, besides its messages.
const CALL_BYTES: usize = 16 << 10;
/// The memory that an unsent answer counts as, besides its bytes.
const UNSENT_BYTES: usize = 1 << 10;
/// A user gets one larger answer at a time. Another one waits, and counts as this size meanwhile.
const LARGE_ANSWER_BYTES: usize = 8 << 20;
/// The time limit of that wait.
const LARGE_ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit for the arrival of the request of a call that has only one.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) type Response = hyper::Response<UnsyncBoxBody<Bytes, Infallible>>;

/// The requests of a call.
pub(super) struct Requests {
    answers: Answers,
    /// `None` after its end.
    body: Option<Incoming>,
    received: BytesMut,
    charge: Charge,
}

/// Writes the answers of a call.
#[derive(Clone)]
pub(super) struct Answers {
    pub(super) codec: Codec,
    pub(super) user: Arc<User>,
}

impl Requests {
    pub(super) fn open(answers: Answers, body: Incoming) -> Self {
        Self { charge: answers.user.charge(CALL_BYTES), answers, body: Some(body), received: BytesMut::new() }
    }

    /// Answers the only request.
    pub(super) async fn answer<Q: Message, A: Message, F>(
        mut self,
        answer: impl FnOnce(Q) -> F,
    ) -> Result<Response, Status>
    where
        F: Future<Output = Result<A, Status>>,
    {
        let request = tokio::time::timeout(REQUEST_TIMEOUT, self.next()).await;
        let request =
            request.map_err(|_| Status::new(Code::DeadlineExceeded, "timed out waiting for the request"))??;
        let message = answer(request.unwrap_or_default()).await?;
        let bytes = match message.encoded_len() {
            ..=LARGE_ANSWER_BYTES => self.answers.charged(self.answers.codec.encode(&message))?,
            _ => self.answers.large(message).await?,
        };
        Ok(self.answers.single(bytes))
    }

    pub(super) fn into_stream<Q: Message>(self) -> BoxStream<'static, Result<Q, Status>> {
        // It keeps its charge after the last request, until the call drops it.
        let mut requests = self;
        stream::poll_fn(move |context| std::pin::pin!(requests.next()).poll(context).map(Result::transpose)).boxed()
    }

    /// Nothing is lost if the future is dropped.
    async fn next<Q: Message>(&mut self) -> Result<Option<Q>, Status> {
        let Answers { codec, user } = &self.answers;
        loop {
            if let Some(length) = codec.first_length(&self.received, self.body.is_none())? {
                let message = self.received.copy_to_bytes(length);
                if self.received.is_empty() {
                    self.received = BytesMut::new();
                }
                return codec.decode(&message).map(Some);
            }
            let Some(body) = &mut self.body else { return Ok(None) };
            match body.frame().await.transpose().map_err(Status::invalid)? {
                Some(frame) => self.received.extend_from_slice(frame.data_ref().map_or(&[], |data| data)),
                None => self.body = None,
            }
            // A request is copied twice before it is in the log.
            self.charge = user.charge(CALL_BYTES + 3 * self.received.len());
            if self.received.len() > CALL_BYTES {
                user.check_room()?;
            }
        }
    }
}

/// Reads the rest of a refused request. HTTP/1 would otherwise reset the connection, maybe before the client has the error.
impl Drop for Requests {
    fn drop(&mut self) {
        if let Some(mut body) =
            self.body.take().filter(|body| self.answers.codec == Codec::Json && !body.is_end_stream())
        {
            tokio::spawn(async move {
                tokio::time::timeout(REQUEST_TIMEOUT, async { while let Some(Ok(_)) = body.frame().await {} }).await
            });
        }
    }
}

/// An answer that counts against its user until it is sent.
struct ChargedBytes<C>(Vec<u8>, C);

impl<C> AsRef<[u8]> for ChargedBytes<C> {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Answers {
    /// The answer of a call that has one.
    fn single(&self, bytes: Bytes) -> Response {
        self.response(match self.codec {
            Codec::Grpc => body_of(stream::iter([Frame::data(bytes), Frame::trailers(grpc_status(None))])),
            Codec::Json => Full::new(bytes).boxed_unsync(),
        })
    }

    /// Encodes a large answer when the user has read the one before. Until then, it shares its values with the store.
    async fn large(&self, message: impl Message) -> Result<Bytes, Status> {
        self.user.check_room().map_err(|full| Status { reason: full.reason, ..Status::TIMED_OUT })?;
        let _waiting = self.user.charge(LARGE_ANSWER_BYTES);
        let place =
            tokio::time::timeout(LARGE_ANSWER_TIMEOUT, Arc::clone(&self.user.large_answer).acquire_owned()).await;
        let place = place.map_err(|_| Status::TIMED_OUT.because("the user has not read an earlier large response"))?;
        // The calls of all users share this thread.
        let codec = self.codec;
        let bytes = tokio::task::spawn_blocking(move || codec.encode(&message)).await.map_err(|_| Status::STOPPED)?;
        Ok(Bytes::from_owner(ChargedBytes(bytes, place)))
    }

    /// The answers of a call that has several, up to the first error.
    pub(super) fn stream<A: Message>(&self, messages: BoxStream<'static, Result<A, Status>>) -> Response {
        let frames = stream::unfold(Some((self.clone(), messages)), |state| async {
            let (answers, mut messages) = state?;
            match messages.next().await.map(|message| answers.stream_item(&message?)).transpose() {
                Ok(Some(bytes)) => Some((Frame::data(bytes), Some((answers, messages)))),
                end => Some((answers.stream_end(end.err())?, None)),
            }
        });
        self.response(body_of(frames.fuse()))
    }

    /// The answer of a call that has failed before its first message.
    pub(super) fn error(&self, status: &Status) -> Response {
        self.user.caller.log_refusal(status);
        if self.codec == Codec::Json {
            let error = json!({"error": status.message, "message": status.message, "code": status.code as u8});
            return json_response(http_status(status.code), &error);
        }
        let mut response = self.response(UnsyncBoxBody::default());
        response.headers_mut().extend(grpc_status(Some(status)));
        response
    }

    fn stream_item(&self, message: &impl Message) -> Result<Bytes, Status> {
        let bytes = self.codec.encode(message);
        self.charged(if self.codec == Codec::Json { [br#"{"result":"#, &bytes[..], b"}\n"].concat() } else { bytes })
    }

    fn stream_end(&self, error: Option<Status>) -> Option<Frame<Bytes>> {
        error.iter().for_each(|status| self.user.caller.log_refusal(status));
        if self.codec == Codec::Grpc {
            return Some(Frame::trailers(grpc_status(error.as_ref())));
        }
        let Status { code, message, .. } = error?;
        let http = http_status(code);
        let error = json!({
            "grpc_code": code as u8, "http_code": http.as_u16(), "message": message, "http_status": http.canonical_reason(),
        });
        Some(Frame::data(format!("{{\"error\":{error}}}\n").into()))
    }

    /// The call may have written, so one whose answer has no room has an unknown outcome. A stream is then resumed.
    fn charged(&self, bytes: Vec<u8>) -> Result<Bytes, Status> {
        if bytes.len() > CALL_BYTES {
            self.user.check_room().map_err(|full| Status { reason: full.reason, ..Status::TIMED_OUT })?;
        }
        let charge = self.user.charge(bytes.capacity() + UNSENT_BYTES);
        Ok(Bytes::from_owner(ChargedBytes(bytes, charge)))
    }

    fn response(&self, body: UnsyncBoxBody<Bytes, Infallible>) -> Response {
        typed_response(if self.codec == Codec::Grpc { "application/grpc" } else { "application/json" }, body)
    }
}

pub(super) fn json_response(status: StatusCode, value: &serde_json::Value) -> Response {
    let mut response = typed_response("application/json", Full::from(value.to_string()).boxed_unsync());
    *response.status_mut() = status;
    response
}

fn typed_response(content_type: &'static str, body: UnsyncBoxBody<Bytes, Infallible>) -> Response {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

fn body_of(frames: impl Stream<Item = Frame<Bytes>> + Send + 'static) -> UnsyncBoxBody<Bytes, Infallible> {
    StreamBody::new(frames.map(Ok)).boxed_unsync()
}

fn grpc_status(error: Option<&Status>) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(2);
    headers.insert("grpc-status", error.map_or(HeaderValue::from_static("0"), |status| (status.code as u16).into()));
    if let Some(status) = error {
        const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
        let text = utf8_percent_encode(&status.message, ESCAPED).to_string();
        headers.insert("grpc-message", text.try_into().expect("other characters are escaped"));
    }
    headers
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::FailedPrecondition => StatusCode::PRECONDITION_FAILED,
        Code::DeadlineExceeded => StatusCode::REQUEST_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unknown | Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
    }
}
