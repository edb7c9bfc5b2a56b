//! The versions of the shipped project. Each is a git repository that has stale files at the paths of the outputs.

use std::{fs, path::PathBuf};

use e2e::{CommandLine, Grid};

use super::random::Random;

/// The values of the parameter `a` in a whole sweep.
pub const SWEPT_VALUES: [u64; 3] = [0, 1, 2];
/// The value of `a` for a merge, which every version completes.
pub const MERGE_VALUE: u64 = 3;

/// The way in which a version treats a sweep.
#[derive(Clone, Copy)]
pub enum Quality {
    /// One task writes all files, one writes fewer or none, and one fails.
    Flawed,
    /// All tasks write all files.
    Sound,
}

pub struct Project {
    journal: PathBuf,
    /// The commit of each version.
    commits: Vec<String>,
}

impl Project {
    pub fn new(journal: PathBuf) -> Self {
        Self {
            journal,
            commits: Vec::new(),
        }
    }

    /// The directory of a version, below the grid's working directory.
    pub fn directory(version: u64) -> String {
        format!("code/{version}")
    }

    /// The version with this commit.
    pub fn version_of(&self, commit: &str) -> u64 {
        let position = self.commits.iter().position(|known| known == commit);
        position.unwrap_or_else(|| panic!("no version has the commit `{commit}`")) as u64
    }

    /// Commits another version, and returns its number.
    pub fn add_version(&mut self, quality: Quality, random: &mut Random, grid: &Grid) -> u64 {
        let mut behaviours = match quality {
            Quality::Flawed if random.flip() => ["complete", "partial", "fails"],
            Quality::Flawed => ["complete", "silent", "fails"],
            Quality::Sound => ["complete"; 3],
        };
        random.shuffle(&mut behaviours);

        let version = self.commits.len() as u64;
        let settings = format!(
            "journal='{}'\ncode={version}\nbehaviours='{} complete'\n",
            self.journal.display(),
            behaviours.join(" ")
        );
        let directory = Self::directory(version);
        let root = grid.file(&directory);
        fs::create_dir_all(root.join("res")).unwrap();
        fs::write(root.join("settings.sh"), settings).unwrap();
        fs::write(root.join("task.sh"), include_str!("task.sh")).unwrap();
        for name in ["result", "extra", "old"] {
            fs::write(root.join("res").join(name), "last year's file").unwrap();
        }

        let committed = grid.shell(&format!(
            "set -e; cd {directory}; git init -q; git add .
             git -c user.name=a -c user.email=a@b -c commit.gpgsign=false commit -qm a; git rev-parse HEAD"
        ));
        self.commits.push(committed.ok().stdout.trim().to_owned());
        version
    }
}
