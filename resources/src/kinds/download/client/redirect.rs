//! Finds the target of a redirect. Pure.

use ureq::Error;
use ureq::config::RedirectAuthHeaders;
use ureq::http::{Request, Response, StatusCode, Uri, header};
use ureq_proto::client::{Call, RecvResponseResult, SendRequestResult};

/// Room for the head of a request with the longest URL that `Uri` accepts.
const REQUEST_BYTES_MAX: usize = 128 << 10;

/// The URL to which the response to a request for `uri` redirects, if it does.
///
/// Real servers send relative and unescaped locations. ureq resolves and repairs them, but only as a step of its
/// protocol. So the request and the redirect are replayed there, in memory.
pub(super) fn target<B>(uri: &Uri, response: &Response<B>) -> Result<Option<Uri>, Error> {
    let is_redirect = response.status().is_redirection() && response.status() != StatusCode::NOT_MODIFIED;
    if !is_redirect {
        return Ok(None);
    }
    let Some(location) = response.headers().get(header::LOCATION) else { return Ok(None) };
    let mut call = Call::new(Request::get(uri).body(())?)?.proceed();
    call.write(&mut vec![0; REQUEST_BYTES_MAX])?;
    let Some(SendRequestResult::RecvResponse(mut call)) = call.proceed()? else { return Err(Error::RedirectFailed) };
    let head = [b"HTTP/1.1 302 Found\r\nContent-Length: 0\r\nLocation: ", location.as_bytes(), b"\r\n\r\n"].concat();
    call.try_response(&head, false)?;
    let Some(RecvResponseResult::Redirect(mut call)) = call.proceed() else { return Err(Error::RedirectFailed) };
    Ok(call.as_new_call(RedirectAuthHeaders::Never)?.map(|next| next.uri().clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_relative_to_the_requested_url() {
        let target = |status: u16, location: &str| {
            let response = Response::builder().status(status).header("location", location.as_bytes()).body(()).unwrap();
            target(&"https://h:8/a/b/c?d".parse().unwrap(), &response).unwrap().map(|uri| uri.to_string())
        };
        for (location, expected) in [
            ("http://other/x?a[]=1#part", "http://other/x?a[]=1"),
            ("//other/x", "https://other/x"),
            ("/x", "https://h:8/x"),
            ("../größe 1", "https://h:8/a/gr%C3%B6%C3%9Fe%201"),
            ("?e", "https://h:8/a/b/c?e"),
        ] {
            assert_eq!(target(308, location).as_deref(), Some(expected));
        }
        assert_eq!([target(200, "/x"), target(304, "/x"), target(302, "")], [None, None, None]);
    }
}
