//! The attribute `needs`. The test harness cannot skip a test while it runs, so this is decided when it is built.

mod programs;

use proc_macro::TokenStream;

/// `#[needs("ssh-keygen", "age")]` above `#[test]` shows the test as ignored if one of the programs is not on the
/// `PATH`, and names it. Each program must be listed in `programs.rs`.
#[proc_macro_attribute]
pub fn needs(programs: TokenStream, test: TokenStream) -> TokenStream {
    let mut missing = Vec::new();
    for word in programs.into_iter().map(|token| token.to_string()).filter(|word| word != ",") {
        let name = word.trim_matches('"');
        let Some((_, package)) = programs::PROGRAMS.iter().find(|(program, _)| *program == name) else {
            let message = format!("{word} is unknown: add it to tests/kit/needs/programs.rs");
            return prepend(&format!("compile_error!({message:?});"), test);
        };
        if env!("MISSING_PROGRAMS").split(' ').any(|program| program == name) {
            missing.push(format!("{name} (Debian: {package})"));
        }
    }
    // The compiler warns of a second `ignore`.
    if missing.is_empty() || test.to_string().contains("#[ignore") {
        return test;
    }
    prepend(&format!("#[ignore = \"needs {}\"]", missing.join(", ")), test)
}

fn prepend(code: &str, test: TokenStream) -> TokenStream {
    let mut tokens: TokenStream = code.parse().expect("it is Rust");
    tokens.extend(test);
    tokens
}
