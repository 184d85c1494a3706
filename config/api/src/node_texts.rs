//! Classifies the messages of a node. Released nodes report these events only as text, so the words must stay.

/// Returns whether an error says that the data folder has the intact identity of another node.
pub fn is_data_of_other_node(error: &str) -> bool {
    error.contains("belongs to node")
}

/// Returns whether a node has ended because its release does not compute the confirmed state hashes.
pub fn is_different_replay(output: &str) -> bool {
    output.contains("computes other data from the log")
}

/// Returns the ballot of each election that a node has won. `None` stands for a line without its ballot.
pub fn won_ballots(log: &str) -> impl Iterator<Item = Option<&str>> {
    let lines = log.lines().filter(|line| line.contains("this node leads"));
    lines.map(|line| line.split_once("ballot=")?.1.split(' ').next())
}
