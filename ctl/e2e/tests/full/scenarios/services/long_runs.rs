use std::time::Instant;

use super::system::System;
use crate::lab_harness::Site;

#[test]
#[ignore = "long run"]
fn whole_system_runs_from_one_inventory_with_cron() {
    let Some(site) = Site::new("wholecron", 5) else { return };
    super::whole_system_runs(&System::of(site));
}

#[test]
#[ignore = "long run"]
fn fifty_gateways_of_which_ten_are_unreachable() {
    let Some(site) = Site::new("fifty", 6) else { return };
    let system = System::of(site);
    let gateway = |number: u32| {
        let address = system.site().address(&format!("n{}", 2 + number % 5));
        format!(
            "[[gateway]]\nname = 'g{number}'\naddress = '{address}'\nclient_port = 80{number:02}\n\
             http_port = 81{number:02}\ndeploy_dir = '/opt/g{number}'\ndata_dir = '/var/lib/g{number}'\n"
        )
    };
    system.write_inventory(&[1], &String::from_iter((0..50).map(gateway)));
    system.site().partition("n6");
    let timed = |command| {
        let began = Instant::now();
        let output = system.ctl(command);
        crate::show(&format!(
            "{command} took {:.1?}:\n{}{}",
            began.elapsed(),
            output.stdout,
            output.stderr
        ));
        output
    };
    timed("up")
        .expect(9)
        .prints("done, except on g4, g9, g14, g19, g24, g29, g34, g39, g44, g49\n");
    let status =
        timed("status").expect(0).prints("40 gateways  ready").prints("10 gateways  unreachable");
    assert!(status.stdout.lines().count() <= 15, "{}", status.stdout);
}
