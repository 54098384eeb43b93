//! Fuzzes the regular expressions of permissions and policies. The input is an expression, a line
//! break and a name.
#![no_main]

use packhorse_regex::Regex;

libfuzzer_sys::fuzz_target!(|input: &str| {
    let (expression, name) = input.split_once('\n').unwrap_or((input, ""));
    let Ok(regex) = Regex::new(expression) else {
        return;
    };

    if regex.matches_all_with_prefix(name) == Ok(true) {
        assert_eq!(regex.is_match(&format!("{name}.x")), Ok(true));
    }
    assert_eq!(
        Regex::stored(expression).is_match(name),
        regex.is_match(name)
    );
});
