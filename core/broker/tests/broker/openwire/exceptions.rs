//! The Java package in which a client expects JMS exceptions.

use super::client::*;
use crate::world::each;
use packhorse_broker::Options;
use packhorse_openwire::WireFormatInfo;

#[test]
fn a_duplicate_client_id_is_reported_in_the_package_of_the_client() {
    for (version, javax_exceptions, package) in [
        ("5.17.6", false, "javax"),
        ("5.18.3", false, "jakarta"),
        ("5.18.3", true, "javax"),
        ("5.18.30", false, "javax"),
        ("6.0.1", true, "jakarta"),
    ] {
        each(|world| {
            let options = Options {
                javax_exceptions,
                ..Options::default()
            };
            world.set_options(&options);
            Jms::connect(world, "holder");

            let format = WireFormatInfo {
                version: 12,
                provider_version: Some(version.into()),
                ..Default::default()
            };
            let mut rival = Jms::dial(world, "rival", format);
            let mut info = login("rival");
            info.client_id = Some("holder".into());

            let command = rival.request(world, info);
            world.run();
            world.pass(1_000);

            assert_eq!(
                rival.result(world, command),
                format!("{package}.jms.InvalidClientIDException")
            );
        });
    }
}
