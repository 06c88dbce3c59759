//! Connects a client of the control socket to the pipe server: through the socket, or through pipes that it passes.

use std::io;

use serde_json::Value;
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::net::unix::pipe::{Receiver, Sender};

use mgmt_base::control::ControlConnection;
use mgmt_base::control::pipe_ends::PipeEnds;
use mgmt_base::json::to_json;
use mgmt_store::Proposer;

use crate::control::pipe::{PipeStore, serve_pipe};

/// Serves requests that come through the socket. `buffered` was read from it already.
///
/// # Errors
/// The connection is broken.
pub async fn serve_socket<P: Proposer>(
    store: &PipeStore<P>,
    buffered: io::Cursor<Vec<u8>>,
    socket: UnixStream,
) -> io::Result<()> {
    let (read, write) = socket.into_split();
    serve_pipe(store, buffered.chain(read), write).await
}

/// Serves the pipes that the client passes, until their end or until the client disconnects. The first reply confirms
/// them; nothing is read from them before. The last reply has the number of the error that ended them, or null.
///
/// # Errors
/// The connection is broken, or the client has not passed two pipes.
pub async fn serve_passed_pipes<P: Proposer>(store: &PipeStore<P>, socket: UnixStream) -> io::Result<()> {
    let PipeEnds { input, output } = PipeEnds::receive(&socket).await?;
    let (input, output) = (Receiver::from_owned_fd(input)?, Sender::from_owned_fd(output)?);
    let mut connection = ControlConnection::new(socket);
    connection.reply(Ok(Value::Null)).await?;
    let result = tokio::select! {
        biased;
        () = connection.disconnected() => return Ok(()),
        result = serve_pipe(store, input, output) => result,
    };
    let number = |error: io::Error| error.raw_os_error().unwrap_or(rustix::io::Errno::IO.raw_os_error());
    connection.reply(Ok(to_json(result.err().map(number)))).await
}
