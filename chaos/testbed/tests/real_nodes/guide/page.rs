//! Reads the commands of a page of the manual.

/// The languages of the blocks that have commands.
const SHELL: [&str; 2] = ["console", "text"];

/// The text of a page, with continuation lines joined. A subsection counts as a section of its own.
pub struct Page(String);

/// A command, and the machine that its prompt names, if any.
pub struct Command {
    pub machine: String,
    pub line: String,
}

impl Page {
    pub fn read(name: &str) -> Self {
        let path = format!("{}/../../docs/{name}", env!("CARGO_MANIFEST_DIR"));
        Self(std::fs::read_to_string(path).unwrap().replace("\\\n", "").replace("\n### ", "\n## "))
    }

    /// Returns the heading, language and text of each code block.
    fn blocks(&self) -> impl Iterator<Item = (&str, &str, &str)> {
        self.0.split("\n## ").flat_map(|section| {
            let heading = section.lines().next().unwrap();
            section.split("```").skip(1).step_by(2).map(move |block| {
                let (language, text) = block.split_once('\n').unwrap();
                (heading, language, text)
            })
        })
    }

    /// Returns the headings of the sections that have code blocks.
    pub fn sections(&self) -> Vec<&str> {
        let mut headings: Vec<_> = self.blocks().map(|(heading, ..)| heading).collect();
        headings.dedup();
        headings
    }

    pub fn lnd_conf(&self) -> &str {
        self.text_in("ini")
    }

    /// Returns the first block in a language.
    pub fn text_in(&self, wanted: &str) -> &str {
        self.blocks().find(|(_, language, _)| *language == wanted).unwrap().2
    }

    /// Returns a section's commands. Panics if the section edits a file, or has several commands in one line.
    pub fn commands(&self, section: &str) -> Vec<Command> {
        let mut commands = Vec::new();
        for (_, language, text) in self.blocks().filter(|(heading, ..)| *heading == section) {
            assert!(SHELL.contains(&language), "{section} must need no edited file");
            commands.extend(parse(text));
        }
        assert!(!commands.is_empty(), "{section} has no command");
        commands
    }

    /// Returns one of a section's blocks of commands. The section may also have other programs' files, but none of ours.
    pub fn block(&self, section: &str, at: usize) -> Vec<Command> {
        let mut texts = Vec::new();
        for (_, language, text) in self.blocks().filter(|(heading, ..)| *heading == section) {
            assert_ne!(language, "toml", "{section} must need no edited file");
            if SHELL.contains(&language) {
                texts.push(text);
            }
        }
        assert!(at < texts.len(), "{section} has only {} blocks of commands", texts.len());
        parse(texts[at])
    }
}

fn parse(block: &str) -> Vec<Command> {
    let mut commands = Vec::new();
    for line in block.trim().lines() {
        let (machine, line) = line.trim().split_once("$ ").unwrap();
        assert!(!line.contains([';', '&', '|', '>', '`', '$']), "not a single command: {line}");
        commands.push(Command { machine: machine.to_owned(), line: line.to_owned() });
    }
    commands
}
