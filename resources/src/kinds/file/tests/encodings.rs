//! Tests of `encoding`.

use super::*;

fn encoded(content: &str) -> [(&'static str, &str); 4] {
    [("path", "a"), ("state", "exists"), ("encoding", "base64"), ("content", content)]
}

#[test]
fn base64_is_decoded_to_bytes() {
    let bench = Bench::new();
    assert_eq!(bench.converge(&encoded(" AA\r\nH/\tgA==\n")).1, "created, 4 bytes");
    assert_eq!(fs::read(bench.path("a")).unwrap(), [0, 1, 255, 128]);
    assert_eq!(bench.check(&encoded("AAH/gA")), "converged", "padding is optional");
    assert_eq!(bench.converge(&encoded("")).1, "content replaced, 0 bytes");
    bench.converge(&[("path", "a"), ("encoding", "text"), ("content", "AAH/")]);
    assert_eq!(bench.read("a"), "AAH/");
}

#[test]
fn invalid_base64_is_refused_without_quoting_it() {
    let bench = Bench::new();
    let message = |content| bench.built(&encoded(content)).unwrap_err().remove(0).message;
    assert_eq!(
        message("se cret%x"),
        "is not valid base64: character 7 is not allowed there (whitespace is not counted)"
    );
    assert_eq!(message("secre"), "is not valid base64: its end is cut off or damaged");
    let copy = [("path", "a"), ("source", "b"), ("encoding", "base64")];
    assert_eq!(bench.built(&copy).unwrap_err()[0].field, "encoding");
}
