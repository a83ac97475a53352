//! Patterns as Redis has them, over bytes: `*`, `?`, `[a-z]`, `[^a]`, and `\` before a literal byte.
//!
//! The glob crates read patterns as UTF-8 paths, and a key is any bytes.

enum Token {
    Byte(u8),
    Set(Box<[bool; 256]>),
    Star,
}

/// A parsed pattern. Every text is a valid one.
pub(super) struct Pattern(Vec<Token>);

impl Pattern {
    pub fn new(mut text: &[u8]) -> Self {
        let mut tokens = Vec::new();
        loop {
            let token;
            (token, text) = match text {
                [] => return Self(tokens),
                [b'*', rest @ ..] => (Token::Star, rest),
                [b'?', rest @ ..] => (Token::Set(Box::new([true; 256])), rest),
                [b'[', rest @ ..] => set(rest).unwrap_or((Token::Byte(b'['), rest)),
                [b'\\', byte, rest @ ..] | [byte, rest @ ..] => (Token::Byte(*byte), rest),
            };
            tokens.push(token);
        }
    }

    /// The bytes with which every match begins.
    pub fn prefix(&self) -> Vec<u8> {
        self.0.iter().map_while(|token| if let Token::Byte(byte) = token { Some(*byte) } else { None }).collect()
    }

    /// Whether the whole name matches. Adds to `work`, because the worst case takes the product of both lengths.
    pub fn matches(&self, name: &[u8], work: &mut usize) -> bool {
        let (mut token, mut at, mut after_star) = (0, 0, None);
        loop {
            let fits = match (self.0.get(token), name.get(at)) {
                (Some(Token::Star), _) if token + 1 == self.0.len() => return true,
                (Some(Token::Star), _) => {
                    (token, after_star) = (token + 1, Some((token + 1, at)));
                    continue;
                }
                (next, None) => return next.is_none(),
                (Some(Token::Byte(wanted)), Some(byte)) => wanted == byte,
                (Some(Token::Set(set)), Some(byte)) => set[usize::from(*byte)],
                (None, Some(_)) => false,
            };
            (token, at) = match &mut after_star {
                _ if fits => (token + 1, at + 1),
                Some((token, from)) => {
                    (*work, *from) = (*work + (at - *from) / 4, *from + 1);
                    (*token, *from)
                }
                None => return false,
            };
        }
    }
}

/// Parses a set after its `[`; `None`: it has no `]`.
fn set(text: &[u8]) -> Option<(Token, &[u8])> {
    let (negated, mut text) = text.strip_prefix(b"^").map_or((false, text), |rest| (true, rest));
    let mut set = Box::new([negated; 256]);
    loop {
        let (from, to);
        (from, to, text) = match text {
            [] => return None,
            [b']', rest @ ..] => return Some((Token::Set(set), rest)),
            [b'\\', byte, rest @ ..] => (byte, byte, rest),
            [from, b'-', to, rest @ ..] if *to != b']' => (from, to, rest),
            [byte, rest @ ..] => (byte, byte, rest),
        };
        set[usize::from(*from.min(to))..=usize::from(*from.max(to))].fill(!negated);
    }
}
