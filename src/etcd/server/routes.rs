//! Finds the call that an HTTP request means, checks where it comes from, and hands it to the service.

use std::future::ready;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::{BoxFuture, FutureExt as _};
use futures_util::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HOST, ORIGIN};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{Method, Request, StatusCode, Version};
use serde_json::json;
use tokio::sync::watch;

use crate::codec::Codec;
use crate::messages::Empty;
use crate::server::call::{Answers, Requests, Response, json_response};
use crate::server::lock_call;
use crate::server::member::{CurrentMember, ServingMember};
use crate::server::methods::ApiMethod;
use crate::server::users::User;
use crate::service::ETCD_VERSION;
use crate::service::watches::WatchStream;
use crate::status::{Code, Status};

/// Renewals of one stream that run at once. A client sends those of all its leases together.
const RENEWALS_MAX: usize = 8;

pub(super) struct Router {
    pub(super) member: CurrentMember,
    pub(super) address: SocketAddr,
    /// Its sender is dropped when the listener stops.
    pub(super) stopped: watch::Receiver<()>,
}

impl Router {
    pub(super) fn wait_for_stop(&self) -> impl Future<Output = ()> + use<> {
        let mut stopped = self.stopped.clone();
        async move { drop(stopped.changed().await) }
    }

    pub(super) async fn answer(&self, user: Arc<User>, request: Request<Incoming>) -> Response {
        let (head, body) = request.into_parts();
        let is_grpc =
            head.headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"));
        let codec = if is_grpc && head.version == Version::HTTP_2 { Codec::Grpc } else { Codec::Json };
        let answers = Answers { codec, user };
        self.route(&answers, head, body).await.unwrap_or_else(|status| answers.error(&status))
    }

    async fn route(&self, answers: &Answers, head: Parts, body: Incoming) -> Result<Response, Status> {
        let requests = Requests::open(answers.clone(), body);
        answers.user.caller.check_named().and_then(|()| answers.user.check_room())?;
        if answers.codec == Codec::Json {
            refuse_web_pages(&head)?;
            match head.uri.path() {
                "/version" => return Ok(version()),
                "/health" => return Ok(self.health(head.uri.query().unwrap_or_default()).await),
                _ => {}
            }
        }
        let method = ApiMethod::find(answers.codec, head.uri.path())?;
        if head.method != Method::POST {
            return Err(Status::new(Code::Unimplemented, "etcd API calls must use the POST method"));
        }
        let needs_leader = needs_leader(&head);
        drop(head);
        let member = self.member.ready().await?;
        if needs_leader {
            member.service.require_leader().await?;
        }
        let (service, caller) = (&member.service, &answers.user.caller);
        match method {
            ApiMethod::Range => requests.answer(|request| service.range(caller, request)).await,
            ApiMethod::Put => requests.answer(|request| service.put(caller, request)).await,
            ApiMethod::DeleteRange => requests.answer(|request| service.delete_range(caller, request)).await,
            ApiMethod::Txn => requests.answer(|request| service.txn(caller, request)).await,
            ApiMethod::Compact => requests.answer(|request| service.compact(request)).await,
            ApiMethod::LeaseGrant => requests.answer(|request| service.lease_grant(caller, request)).await,
            ApiMethod::LeaseRevoke => requests.answer(|request| service.lease_revoke(caller, request)).await,
            ApiMethod::LeaseTimeToLive => requests.answer(|request| service.lease_time_to_live(caller, request)).await,
            ApiMethod::LeaseLeases => requests.answer(|Empty {}| service.lease_leases()).await,
            ApiMethod::Lock => {
                let end = self.end_of_stream(member.clone(), Status::STOPPED, needs_leader);
                requests.answer(|request| lock_call::lock(member, &answers.user, request, end)).await
            }
            ApiMethod::Unlock => requests.answer(|request| service.unlock(caller, request)).await,
            ApiMethod::MemberList => {
                requests.answer(|Empty {}| ready(service.member_list(format!("http://{}", self.address)))).await
            }
            ApiMethod::Status => requests.answer(|Empty {}| ready(service.status())).await,
            ApiMethod::Alarm => requests.answer(|request| ready(service.alarm(request))).await,
            ApiMethod::Hash => requests.answer(|request| service.hash(caller, request)).await,
            ApiMethod::Harmless => requests.answer(|Empty {}| ready(service.header_only())).await,
            ApiMethod::Watch => {
                let watches = WatchStream::new(Arc::clone(service), Arc::clone(caller), requests.into_stream())
                    .after_change_of_mesh(member.mesh_changed_at());
                let events = stream::unfold(watches, |mut watches| async { Some((watches.next().await, watches)) });
                // The next member may be in another mesh, with other revisions. No client resumes after this error.
                Ok(answers.stream(until(events.boxed(), self.end_of_stream(member, Status::COMPACTED, needs_leader))))
            }
            ApiMethod::LeaseKeepAlive => {
                let shared = (Arc::clone(service), Arc::clone(caller));
                let renewals = requests.into_stream().map_ok(move |request| {
                    let (service, caller) = shared.clone();
                    async move { service.lease_keep_alive(&caller, request).await }
                });
                Ok(answers.stream(until(
                    renewals.try_buffered(RENEWALS_MAX).boxed(),
                    self.end_of_stream(member, Status::STOPPED, needs_leader),
                )))
            }
        }
    }

    /// As in etcd, a full store counts unless the query excludes its alarm.
    async fn health(&self, query: &str) -> Response {
        let check = async {
            let service = self.member.ready().await?.service;
            service.require_leader().await?;
            let counts_alarm = !query.split('&').any(|pair| pair == "exclude=NOSPACE");
            if counts_alarm && service.is_full()? { Err(Status::NO_SPACE_ALARM) } else { Ok(()) }
        };
        match check.await {
            Ok(()) => json_response(StatusCode::OK, &json!({"health": "true"})),
            Err(status) => {
                json_response(StatusCode::SERVICE_UNAVAILABLE, &json!({"health": "false", "reason": status.message}))
            }
        }
    }

    fn end_of_stream(
        &self,
        member: ServingMember,
        at_its_end: Status,
        needs_leader: bool,
    ) -> BoxFuture<'static, Status> {
        let stop = self.wait_for_stop();
        Box::pin(async move {
            tokio::select! {
                biased;
                () = stop => Status::STOPPED,
                () = member.wait_for_end() => at_its_end,
                status = member.wait_for_removal() => status,
                status = member.service.leader_lost(), if needs_leader => status,
            }
        })
    }
}

fn version() -> Response {
    json_response(StatusCode::OK, &json!({"etcdserver": ETCD_VERSION, "etcdcluster": ETCD_VERSION}))
}

fn needs_leader(head: &Parts) -> bool {
    let is_set = |name: &str| head.headers.get(name).is_some_and(|value| value == "true");
    is_set("hasleader") || is_set("grpc-metadata-hasleader")
}

/// The messages of a stream, until an error ends it.
fn until<T: 'static>(
    mut messages: BoxStream<'static, Result<T, Status>>,
    end: BoxFuture<'static, Status>,
) -> BoxStream<'static, Result<T, Status>> {
    let mut end = end.fuse();
    stream::poll_fn(move |context| match end.poll_unpin(context) {
        Poll::Ready(status) => Poll::Ready(Some(Err(status))),
        Poll::Pending => messages.poll_next_unpin(context),
    })
    .boxed()
}

/// A browser runs as a user that may have rights, and lets any page post to loopback. It then sends `Origin`. A page
/// whose own name resolves to loopback sends that name as `Host`. No browser speaks HTTP/2 without TLS.
fn refuse_web_pages(head: &Parts) -> Result<(), Status> {
    let is_loopback = |authority: Authority| {
        let host = authority.host().trim_matches(['[', ']']);
        host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    };
    let mut hosts = head.headers.get_all(HOST).iter().map(|host| Authority::try_from(host.as_bytes()));
    if head.headers.contains_key(ORIGIN) {
        Err(Status::new(
            Code::PermissionDenied,
            "web pages may not use the etcd API, and this request has an Origin header",
        ))
    } else if hosts.all(|host| host.is_ok_and(is_loopback)) {
        Ok(())
    } else {
        Err(Status::new(
            Code::PermissionDenied,
            "web pages may not use the etcd API: connect to 127.0.0.1 or localhost",
        ))
    }
}
