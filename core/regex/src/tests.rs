//! The meaning of expressions, and their limits.

use super::*;

#[test]
fn an_expression_matches_as_in_pcre() {
    for (expression, matching, other) in [
        (r"^(?!amq\.).*", "orders", "amq.topic"),
        (r"^((?!secret).)*$", "a.b", "a.secret.b"),
        (r"(?<!\.dlq)$", "orders", "orders.dlq"),
        ("app-.*", "my-app-1", "app"),
        (r"^amq\.gen.*|^logs$", "amq.gen-1", "logs2"),
        (r"(?i)^orders\b", "ORDERS.eu", "orders2"),
        ("^((?i)a)b$", "Ab", "AB"),
        (r"^[\w-]+\-\d{2,3}$", "a-b-12", "a.b-12"),
        ("^[[:digit:]]+$", "12", "1a"),
        // These have other meanings in the dialect of the crate.
        (r"^\<a\>$", "<a>", "a"),
        ("^[a&&b]$", "&", "c"),
        ("^[a[]b]$", "[b]", "b"),
        ("^[^]a]$", "b", "]"),
        (r"^[\w-.]+$", "a-b.c", "a,b"),
        // A byte has the class that it has in Latin-1.
        (r"^\W", "&", "ä"),
        (r"^[^-\w]", "&", "ä"),
        (r"^\w+$", "ú", "ä"),
        ("^[^[:alpha:]]", "1", "ä"),
        (r"^app\b", "app.é", "appé"),
        (r"\bapp", "éapp", "úapp"),
        (r"^(?!app\B)", "app.é", "appé"),
        (r"^\\b", r"\bé", "é"),
        // A character of two bytes counts as two.
        ("^..$", "é", "éé"),
        ("^caf(é)?$", "café", "cafè"),
        ("^é?a$", "éa", "a"),
        ("^(?!é)[^a]+$", "è", "éb"),
    ] {
        for regex in [Regex::new(expression).unwrap(), Regex::stored(expression)] {
            assert_eq!(regex.is_match(matching), Ok(true), "{expression}");
            assert_eq!(regex.is_match(other), Ok(false), "{expression}");
        }
    }
}

#[test]
fn a_refusal_names_the_construct_or_the_limit() {
    for (expression, expected) in [
        ("(a", "parenthesis"),
        ("[a", "must end with ]"),
        ("a\\", "backslash"),
        (r"(a)\1", r"\1 is not supported"),
        (r"\h", r"\h is not supported"),
        (r"\b{start}", "with braces"),
        ("(?x)a b", "(?x is not supported"),
        ("a{,2}", "without a minimum"),
        ("[+--]", "-- in a class"),
        (r"[.-\w]", "ends with a set"),
        ("a*+", "possessive"),
        ("(?i)^(?!é)", "beyond ASCII"),
        (r"(?i:[^\xE3])", "beyond ASCII"),
        ("(?i)[^[:lower:]]", "[:lower:]"),
        (r"[\b]", "in a class"),
        (r"(\ba){65}", "at most 64 word boundaries"),
        ("a(*FAIL)", "verb"),
        ("(?=a(?!b))", "within another"),
        ("((?=a).){17}", "at most 16 look-arounds, got 17"),
        ("((a{99}){99}){99}", "at most 8192 elements"),
        (&"a".repeat(4097), "at most 4096 bytes, got 4097"),
    ] {
        let error = Regex::new(expression).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(
            Regex::stored(expression).is_match("a"),
            Err(MatchError::Invalid)
        );
    }
}

#[test]
fn the_longest_list_of_names_compiles() {
    let names: Vec<_> = (0..400).map(|number| format!("queue-{number}")).collect();
    let regex = Regex::new(&format!("^(?!amq)({})$", names.join("|"))).unwrap();
    assert_eq!(regex.is_match("queue-399"), Ok(true));
    assert_eq!(regex.is_match("queue-400"), Ok(false));
}

#[test]
fn only_backtracking_can_exceed_the_limit() {
    let name = "a".repeat(255);
    let outcome = |expression| Regex::new(expression).unwrap().is_match(&name);

    assert_eq!(outcome("^(a|aa)+b"), Ok(false));
    assert_eq!(outcome("^((?!b).)*$"), Ok(true));
    assert_eq!(
        outcome("^((?!b)a|(?!c)aa)+(?!a)b"),
        Err(MatchError::LimitExceeded)
    );
}

#[test]
fn a_prefix_decides_only_if_the_rest_cannot_matter() {
    for (expression, prefix, expected) in [
        (".*", "", true),
        ("^.*$", "", true),
        (r"^orders\.", "orders.", true),
        (r"^orders\..*$", "orders.", true),
        (r"^orders\.", "orders", false),
        ("^orders$", "orders", false),
        (r"^orders\b", "orders", false),
        ("^(?!secret)", "", false),
        ("^.{0,9}$", "a", false),
    ] {
        let regex = Regex::new(expression).unwrap();
        let outcome = regex.matches_all_with_prefix(prefix);
        assert_eq!(outcome, Ok(expected), "{expression}");
    }
}

#[test]
fn an_escaped_name_matches_itself() {
    let name = r"a.b*[c]-(d)\é{,1}#";
    let regex = Regex::new(&format!("^{}$", escape(name))).unwrap();
    assert_eq!(regex.is_match(name), Ok(true));
    assert_eq!(regex.is_match(&name.replace('.', "x")), Ok(false));
}
