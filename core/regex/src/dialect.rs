//! Rewrites PCRE's syntax for `fancy_regex`, which reads some of it differently.

/// The letters that mean the same after a backslash in both dialects.
const ESCAPES: &[u8] = b"AbBdDnrsStwWxzZ";
/// What may follow `(?`.
const GROUPS: [&str; 7] = [":", "=", "!", "<", "P<", "i)", "i:"];

/// The letters beyond ASCII. Erlang's PCRE classifies a byte as a character of Latin-1.
const LATIN_LETTERS: &str = r"\xAA\xB5\xBA\xC0-\xD6\xD8-\xF6\xF8-\xFF";
/// Each named class, after its opening bracket, with its members beyond ASCII.
const NAMED_CLASSES: [(&str, &str); 10] = [
    (":alnum:]", LATIN_LETTERS),
    (":alpha:]", LATIN_LETTERS),
    (":blank:]", ""),
    (":digit:]", ""),
    (":lower:]", r"\xAA\xB5\xBA\xDF-\xF6\xF8-\xFF"),
    (":punct:]", r"\xA0-\xA9\xAB-\xB4\xB6-\xB9\xBB-\xBF\xD7\xF7"),
    (":space:]", ""),
    (":upper:]", r"\xC0-\xD6\xD8-\xDE"),
    (":word:]", LATIN_LETTERS),
    (":xdigit:]", ""),
];

/// Returns an expression in ASCII that `fancy_regex` reads as PCRE reads `text`, or else the
/// construct that is not supported.
pub(crate) fn translate(text: &str) -> Result<String, String> {
    let mut translator = Translator {
        rest: text.as_bytes(),
        output: String::new(),
        ignores_case: false,
        has_latin_case: false,
    };
    translator.expression()?;

    // PCRE would fold the case of Latin-1, and `fancy_regex` folds only that of ASCII.
    if translator.ignores_case && translator.has_latin_case {
        unsupported("(?i) together with a character beyond ASCII, [:lower:] or [:upper:]")?;
    }
    Ok(translator.output)
}

/// Rewrites the word boundaries of a translated expression, if it has any, so that they know the
/// letters of Latin-1.
pub(crate) fn with_latin_boundaries(translated: &str) -> Option<String> {
    let word = format!(r"[\w{LATIN_LETTERS}]");
    let boundary = format!("(?:(?<={word})(?!{word})|(?<!{word})(?={word}))");
    let no_boundary = format!("(?:(?<={word})(?={word})|(?<!{word})(?!{word}))");

    // A translated expression has every literal backslash in hexadecimal.
    let rewritten = translated
        .replace(r"\b", &boundary)
        .replace(r"\B", &no_boundary);
    (rewritten != translated).then_some(rewritten)
}

fn unsupported(construct: &str) -> Result<(), String> {
    Err(format!("{construct} is not supported"))
}

struct Translator<'a> {
    rest: &'a [u8],
    output: String,
    /// The expression has the flag `i` somewhere.
    ignores_case: bool,
    /// Some part may match a letter beyond ASCII in only one of its cases.
    has_latin_case: bool,
}

impl Translator<'_> {
    fn next_byte(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    fn is_at(&self, text: &str) -> bool {
        self.rest.starts_with(text.as_bytes())
    }

    /// Copies a byte. PCRE sees each byte of a UTF-8 character as a character of its own.
    fn copy(&mut self, byte: u8) {
        if byte.is_ascii() {
            self.output.push(byte.into());
        } else {
            self.literal(byte);
        }
    }

    fn literal(&mut self, byte: u8) {
        self.has_latin_case |= !byte.is_ascii();
        self.output += &format!(r"\x{byte:02X}");
    }

    fn expression(&mut self) -> Result<(), String> {
        while let Some(byte) = self.next_byte() {
            match byte {
                b'\\' => self.escape()?,
                b'[' => self.class()?,
                b'(' => self.group()?,
                // The versions of PCRE disagree on whether this is a repetition.
                b'{' if self.is_at(",") => unsupported("a repetition without a minimum")?,
                _ => self.copy(byte),
            }
        }
        Ok(())
    }

    /// Translates what follows a backslash.
    fn escape(&mut self) -> Result<(), String> {
        let byte = self.next_byte().ok_or("it must not end with a backslash")?;
        if !byte.is_ascii_alphanumeric() {
            self.literal(byte);
            return Ok(());
        }

        let escape = format!(r"\{}", char::from(byte));
        if !ESCAPES.contains(&byte) {
            return unsupported(&escape);
        }
        if matches!(byte, b'b' | b'B' | b'x') && self.is_at("{") {
            return unsupported(&format!("{escape} with braces"));
        }

        if byte == b'x' && !matches!(self.rest.first(), Some(b'0'..=b'7')) {
            self.has_latin_case = true;
        }

        self.output += &match byte {
            b'w' => format!(r"[\w{LATIN_LETTERS}]"),
            b'W' => format!(r"[^\w{LATIN_LETTERS}]"),
            _ => escape,
        };
        Ok(())
    }

    /// Translates what follows a backslash in a class. A hyphen after a set such as `\w` stands for
    /// itself.
    fn escape_in_class(&mut self) -> Result<(), String> {
        if self.is_at("b") || self.is_at("B") {
            return unsupported(r"\b or \B in a class");
        }

        let is_set = self
            .rest
            .first()
            .is_some_and(|byte| b"dDsSwW".contains(byte));
        if is_set {
            self.check_no_open_range()?;
        }
        self.escape()?;

        if is_set && self.is_at("-") && !self.is_at("--") {
            self.next_byte();
            self.literal(b'-');
        }
        Ok(())
    }

    /// Fails if the next item of a class, which is a set, could be read as the end of a range.
    fn check_no_open_range(&self) -> Result<(), String> {
        match self.output.strip_suffix('-') {
            Some(before) if !before.ends_with('[') && !before.ends_with("[^") => {
                unsupported("a range that ends with a set of characters")
            }
            _ => Ok(()),
        }
    }

    /// Checks what follows an opening parenthesis.
    fn group(&mut self) -> Result<(), String> {
        if let Some(kind) = self.rest.strip_prefix(b"?")
            && !GROUPS
                .iter()
                .any(|known| kind.starts_with(known.as_bytes()))
        {
            let start = kind.get(..1).unwrap_or_default().escape_ascii();
            return unsupported(&format!("a group that begins with (?{start}"));
        }

        self.ignores_case |= self.is_at("?i");
        self.output.push('(');
        Ok(())
    }

    /// Translates a class up to its closing bracket. PCRE has no nested classes and no operators
    /// for sets.
    fn class(&mut self) -> Result<(), String> {
        self.output.push('[');
        if self.is_at("^") {
            self.next_byte();
            self.output.push('^');
        }
        if self.is_at("]") {
            self.next_byte();
            self.literal(b']');
        }

        loop {
            let byte = self.next_byte().ok_or("a class must end with ]")?;
            match byte {
                b']' => break,
                b'\\' => self.escape_in_class()?,
                b'[' if self.is_at(":") => self.named_class()?,
                b'-' if self.is_at("-") => unsupported("-- in a class")?,
                b'[' | b'&' | b'~' => self.literal(byte),
                _ => self.copy(byte),
            }
        }

        self.output.push(']');
        Ok(())
    }

    /// Copies a class such as `[:digit:]`, after its opening bracket.
    fn named_class(&mut self) -> Result<(), String> {
        let found = NAMED_CLASSES.into_iter().find(|(name, _)| self.is_at(name));
        let Some((name, latin)) = found else {
            return unsupported("this named class");
        };
        self.check_no_open_range()?;

        self.has_latin_case |= matches!(name, ":lower:]" | ":upper:]");
        self.rest = &self.rest[name.len()..];
        self.output += &format!("{latin}[{name}");
        Ok(())
    }
}
