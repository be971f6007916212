//! Prints the reference of annotations: `cargo run -q -p muster-model --example annotations >
//! docs/reference/annotations.md`.

fn main() {
    print!("{}", muster_model::annotations::reference());
}
