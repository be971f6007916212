//! Generates the wire types with a compiler written in Rust: no protoc is needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let files = protox::compile(
        [
            "muster/v1/api.proto",
            "muster/v1/exec.proto",
            "muster/v1/agent.proto",
            "muster/v1/peers.proto",
            "muster/v1/members.proto",
            "muster/v1/trust.proto",
            "muster/v1/folder.proto",
            "muster/v1/blobs.proto",
            "muster/v1/gateway.proto",
            "muster/v1/tunnel.proto",
            "katib/v1beta1/api.proto",
            "torchft/lighthouse.proto",
        ],
        ["proto"],
    )?;

    tonic_prost_build::configure()
        // Clients are always given a channel, and a `connect` constructor would clash with a method
        // of that name.
        .build_transport(false)
        .bytes(".muster.v1.LogLine.text")
        .bytes(".muster.v1.CallInput.data")
        .bytes(".muster.v1.CallOutput.data")
        .bytes(".muster.v1.ExecInput.stdin")
        .bytes(".muster.v1.ExecOutput.stdout")
        .bytes(".muster.v1.ExecOutput.stderr")
        .bytes(".muster.v1.FilesPiece.data")
        .bytes(".muster.v1.BlobChunk.data")
        .bytes(".muster.v1.FolderPart.data")
        .bytes(".muster.v1.GatewayBytes.data")
        .bytes(".muster.v1.ImagePart.data")
        .bytes(".muster.v1.Object.json")
        .bytes(".muster.v1.PeerMessages.messages")
        .bytes(".muster.v1.ReplicaGroup.member")
        .bytes(".muster.v1.LighthouseRound.reply")
        .bytes(".torchft")
        .compile_fds(files)?;

    Ok(())
}
