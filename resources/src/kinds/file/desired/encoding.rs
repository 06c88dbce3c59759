//! Decodes `content` according to `encoding`. Pure. No message quotes the contents, because they may be secret.

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{DecodeError, Engine as _, alphabet};

use crate::kind::{ParamProblem, Params};

/// The standard alphabet, with or without padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Reads the parameters `content` and `encoding`, and returns the bytes of the file.
pub(super) fn parse_content(params: &mut Params, problems: &mut Vec<ParamProblem>) -> Option<Vec<u8>> {
    let content = params.bytes("content");
    if params.text("encoding").as_deref() != Some("base64") {
        return content;
    }
    let Some(mut text) = content else {
        problems
            .push(ParamProblem::new("encoding", "base64 works only with content: give content, or remove `encoding`"));
        return None;
    };
    text.retain(|byte| !byte.is_ascii_whitespace());
    let why = match BASE64.decode(&text) {
        Ok(bytes) => return Some(bytes),
        Err(DecodeError::InvalidByte(offset, _)) => {
            format!("character {} is not allowed there (whitespace is not counted)", offset + 1)
        }
        Err(_) => "its end is cut off or damaged".to_owned(),
    };
    problems.push(ParamProblem::new("content", format!("is not valid base64: {why}")));
    Some(Vec::new())
}
