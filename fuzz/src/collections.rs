//! Shared by the targets for collections: an engine on the simulated disk, and the check that a start finds the same data.

use emberkeep_storage::{
    Engine, Settings,
    internal::{
        lab::{Machine, history::state_of, record::BEGIN},
        sim::disk::SimDisk,
    },
};

/// A machine with an empty disk.
pub fn machine() -> Machine {
    let machine = Machine::new(SimDisk::new(), BEGIN, None);
    machine.disk.stop_recording();
    machine
}

/// Opens an engine that takes collections. Its files are short, so that an input takes little time.
pub fn open(machine: &Machine) -> Engine {
    let settings = Settings {
        segment_bytes: 16 << 10,
        staging_bytes: 16 << 10,
        max_key_bytes: 64,
        max_value_bytes: 64 << 10,
        stripes: Some(2),
        ..Settings::new("/data")
    };
    machine.open(&settings, 1).expect("the disk is sound")
}

/// Kills the engine and starts another, which must serve the same data.
pub fn restart(machine: &mut Machine, engine: Engine) -> Engine {
    engine.sync().wait().expect("the disk is sound");
    engine.check();
    // A string of another data set may claim a codec that it does not have.
    let before = state_of(&engine).ok();
    machine.disk = machine.disk.after_kill();
    let engine = open(machine);
    engine.check();
    assert_eq!(state_of(&engine).ok(), before);
    engine
}
