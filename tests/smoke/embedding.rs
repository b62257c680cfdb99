//! The manual's example of an embedded engine, unchanged since release 0.3.0. Those of the client are doc tests.

#[rustfmt::skip]
#[expect(dead_code, reason = "it must only compile: it would write into the working directory")]
fn example() -> Result<(), Box<dyn std::error::Error>> {
    use emberkeep_storage::{Components, Engine, Settings, Write};

    let engine = Engine::open(Settings::new("data"), Components::os()?)?;
    engine.put("user:123", Write::new(b"John Doe"))?.wait()?;     // or .await
    Ok(())
}

#[test]
fn the_manual_shows_the_example_that_compiles() {
    let (_, rest) = include_str!("../../docs/clients.md").split_once("```rust\n").unwrap();
    let (shown, _) = rest.split_once("```").unwrap();
    let compiled = Vec::from_iter(include_str!("embedding.rs").lines().map(str::trim));
    assert!(compiled.join("\n").contains(shown), "the manual shows:\n{shown}");
}
