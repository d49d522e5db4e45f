//! Reads the commands of docs/getting-started.md.

/// The text of the guide, with continuation lines joined.
pub struct Page(String);

/// A command, and the machine that its prompt names, if any.
pub struct Command {
    pub machine: String,
    pub line: String,
}

impl Page {
    pub fn read() -> Self {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/getting-started.md");
        Self(std::fs::read_to_string(path).unwrap().replace("\\\n", ""))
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
        self.blocks().find(|(_, language, _)| *language == "ini").unwrap().2
    }

    /// Returns a section's commands. Panics if the section edits a file, or has several commands in one line.
    pub fn commands(&self, section: &str) -> Vec<Command> {
        let mut commands = Vec::new();
        for (_, language, text) in self.blocks().filter(|(heading, ..)| *heading == section) {
            assert_eq!(language, "console", "{section} must need no edited file");
            for line in text.lines() {
                let (machine, line) = line.split_once("$ ").unwrap();
                assert!(!line.contains([';', '&', '|', '>', '`', '$']), "not a single command: {line}");
                commands.push(Command { machine: machine.to_owned(), line: line.to_owned() });
            }
        }
        assert!(!commands.is_empty(), "{section} has no command");
        commands
    }
}
