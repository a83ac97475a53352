//! The pages, and the blocks of code in them.

use support::sources::root;

/// A page of Markdown.
pub struct Page {
    /// Its path in the repository.
    pub name: String,
    /// All of it.
    pub text: String,
}

/// A fenced block.
pub struct Block {
    /// Page and line.
    pub place: String,
    /// `php`, `ini`, or what else stands behind the fence.
    pub language: String,
    /// What is between the fences.
    pub text: String,
    /// The block right below it, if that has no language: what the code prints.
    pub output: Option<String>,
}

/// `README.md`, `CHANGELOG.md`, `CONTRIBUTING.md` and all pages under `docs/`.
pub fn all() -> Vec<Page> {
    let mut names = Vec::from(["README.md", "CHANGELOG.md", "CONTRIBUTING.md"].map(str::to_owned));
    for folder in ["docs", "docs/design"] {
        let files =
            std::fs::read_dir(root().join(folder)).expect(folder).map(|entry| entry.expect("an entry").file_name());
        names.extend(files.map(|name| format!("{folder}/{}", name.display())).filter(|name| name.ends_with(".md")));
    }
    names.sort();
    names.iter().map(|name| Page::read(name)).collect()
}

/// The blocks of all pages, without the diagrams.
pub fn blocks() -> Vec<Block> {
    all().iter().flat_map(Page::blocks).filter(|block| block.language != "text").collect()
}

impl Page {
    /// The page at this path.
    pub fn read(name: &str) -> Self {
        let text = std::fs::read_to_string(root().join(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
        Self { name: name.to_owned(), text }
    }

    /// Its text on one line.
    pub fn flat(&self) -> String {
        self.text.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    fn blocks(&self) -> Vec<Block> {
        let parts: Vec<&str> = self.text.split("\n```").collect();
        let mut blocks: Vec<Block> = Vec::new();
        for index in (1..parts.len()).step_by(2) {
            let (language, text) = parts[index].split_once('\n').unwrap_or((parts[index], ""));
            match blocks.last_mut() {
                Some(code) if parts[index - 1].is_empty() && language.is_empty() => code.output = Some(text.to_owned()),
                _ => {
                    let lines: usize = parts[..index].iter().map(|part| part.matches('\n').count() + 1).sum();
                    let place = format!("{}:{}", self.name, lines + 1);
                    blocks.push(Block { place, language: language.to_owned(), text: text.to_owned(), output: None });
                }
            }
        }
        blocks
    }
}
