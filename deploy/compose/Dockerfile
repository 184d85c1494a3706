# The image contains only two static binaries. It has no shell and no libraries.
FROM scratch
COPY paxos-node xtask /
ENTRYPOINT ["/paxos-node"]
