//! Pins the sentences of the state machine.
//!
//! The text of a payment's failure, and below feature level 15 that of a rejection, is part of the state hash. A version that reworded one would
//! replay an old Raft log to another hash, and would diverge from the other replicas during an upgrade. Most of these texts are
//! in no fixture, so this test reads them from the source.

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The calls whose texts only explain a panic.
const PANICS: [&str; 6] = ["assert", "debug_assert", "expect", "panic", "precondition", "unreachable"];

#[derive(Default)]
struct SourceTexts {
    sentences: BTreeSet<String>,
    /// The definition of each constant, because a sentence can quote a limit.
    constants: BTreeMap<String, BTreeSet<String>>,
}

impl SourceTexts {
    fn add_directory(&mut self, dir: &Path) {
        for path in std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
            if ["tests", "invariants", "mutant"].iter().any(|name| path.file_stem().unwrap() == *name) {
                continue;
            }
            if path.is_dir() {
                self.add_directory(&path);
            } else {
                let source = std::fs::read_to_string(&path).unwrap();
                self.add(source.split("#[cfg(test)]\nmod tests {").next().unwrap().parse().unwrap());
            }
        }
    }

    fn add(&mut self, tokens: TokenStream) {
        let tokens: Vec<TokenTree> = tokens.into_iter().collect();
        let word = |at: usize| tokens.get(at).map(ToString::to_string).unwrap_or_default();
        for (at, token) in tokens.iter().enumerate() {
            match token {
                TokenTree::Group(group) => {
                    let before = [1, 2].map(|back| word(at.wrapping_sub(back)));
                    let is_attribute =
                        group.delimiter() == Delimiter::Bracket && before.contains(&"#".into());
                    let is_panic = before.iter().any(|name| PANICS.iter().any(|call| name.starts_with(call)));
                    // The constants in `Reason::Name(…)` become part of its sentence.
                    let quoted = group.stream().into_iter().map(|one| one.to_string());
                    let quoted =
                        quoted.filter(|one| word(at.wrapping_sub(4)) == "Reason" && one.ends_with("_MAX"));
                    self.sentences.extend(quoted.map(|name| format!("{} quotes {{{name}}}", before[0])));
                    if !is_attribute && !is_panic {
                        self.add(group.stream());
                    }
                }
                TokenTree::Literal(_) if word(at).contains(' ') => {
                    self.sentences.insert(word(at).split("\\\n").map(str::trim_start).collect());
                }
                TokenTree::Ident(name) if name == "const" && word(at + 2) == ":" => {
                    let value = (at..tokens.len()).map(word).skip_while(|one| one != "=").skip(1);
                    let value = value.take_while(|one| one != ";").collect();
                    self.constants.entry(word(at + 1)).or_default().insert(value);
                }
                _ => {}
            }
        }
    }

    fn with_constants(&self, sentence: &str) -> String {
        self.constants.iter().fold(sentence.to_owned(), |sentence, (name, values)| {
            sentence
                .replace(&format!("{{{name}}}"), &format!("{{{}}}", Vec::from_iter(values.clone()).join("|")))
        })
    }
}

#[test]
fn no_sentence_that_can_reach_the_state_hash_has_changed() {
    let mut source = SourceTexts::default();
    source.add_directory(&Path::new(env!("CARGO_MANIFEST_DIR")).join("machine/src"));
    let found: BTreeSet<String> = source.sentences.iter().map(|one| source.with_constants(one)).collect();
    let pinned: BTreeSet<String> = include_str!("sentences.txt").lines().map(str::to_owned).collect();
    let list =
        |these: &BTreeSet<String>, others| Vec::from_iter(these.difference(others).cloned()).join("\n");
    assert!(
        found == pinned,
        "Restore these sentences, unless no command can store or return them. A new wording needs a new feature level.\n{}\n\n\
         Add these to sentences.txt:\n{}",
        list(&pinned, &found),
        list(&found, &pinned)
    );
}
