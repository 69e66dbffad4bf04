//! The geo commands, with Valkey as the control.

use quorate::env::SeededRng;

use super::beside_valkey::{assert_same_replies, in_each_wrapper, listed};

#[test]
#[ignore = "slow: real processes"]
fn commands_on_places_reply_as_in_valkey() {
    let mut commands = Vec::from_iter(listed(CASES));
    commands.extend(listed(WRAPPED).flat_map(|command| in_each_wrapper(&command)));
    let rng = SeededRng::from_seed(7);
    for (longitude, latitude, spread) in REGIONS {
        let point = || {
            let near = |degrees: f64| degrees + (rng.fraction() - 0.5) * spread;
            let longitude = (near(longitude) + 180.0).rem_euclid(360.0) - 180.0;
            format!("{longitude} {}", near(latitude).clamp(-85.0, 85.0))
        };
        // So many that the set stays on its homes.
        let places = (0..600).map(|number| format!(" {} place:{number}", point()));
        commands.push(format!("DEL r | GEOADD r{}", String::from_iter(places)));
        for options in OPTIONS.iter().cycle().take(4 * OPTIONS.len()) {
            let km = || 50.0 * spread * rng.fraction().powi(3);
            let area = if rng.fraction() < 0.5 {
                format!("BYRADIUS {} km", km())
            } else {
                format!("BYBOX {} {} mi", km(), km())
            };
            let search = format!("r FROMLONLAT {} {area} {options}", point());
            commands.push(if options.contains("WITH") {
                format!("GEOSEARCH {search}")
            } else {
                format!("GEOSEARCH {search} | GEOSEARCHSTORE d {search} | ZRANGE d 0 -1 WITHSCORES")
            });
        }
    }
    assert_same_replies("geo commands", &commands);
}

/// A longitude, a latitude, and how many degrees the places spread around them.
const REGIONS: [(f64, f64, f64); 4] = [
    (13.4, 52.5, 0.2),
    (180.0, -70.0, 8.0),
    (-40.0, 81.0, 7.0),
    (0.0, 0.0, 360.0),
];

const OPTIONS: [&str; 6] = [
    "",
    "ASC WITHDIST WITHHASH WITHCOORD",
    "COUNT 10",
    "COUNT 3 DESC WITHDIST",
    "COUNT 5 ANY",
    "COUNT 5 ANY ASC WITHCOORD",
];

const WRAPPED: &str = "GEOADD g CH 14 38 Palermo 12 41 Rome;GEOPOS g Rome none;GEOHASH g Rome none;GEODIST g Rome Palermo mi;\
    GEOSEARCH g FROMMEMBER Rome BYRADIUS 900 km ASC WITHCOORD WITHDIST WITHHASH;GEORADIUS g 14 38 500 km STORE d;\
    GEORADIUSBYMEMBER g none 1 m;GEOADD g 200 0 x";

const CASES: &str = "GEOADD g 13.361389 38.115556 Palermo 15.087269 37.502669 Catania 0 0 zero;ZRANGE g 0 -1 WITHSCORES;\
    GEOADD g NX 1 1 zero 2 2 two;GEOADD g XX CH 1 1 zero 3 3 three;GEOADD g NX XX 1 1 a;GEOADD g NX CH CH;GEOADD g 1 1 a 2;\
    GEOADD g 1 1 a 181 1 b;GEOADD g 1 85.06 a;GEOADD g x 1 a;GEOADD g 1 inf a;GEOADD g nan 1 a;ZCARD g;\
    GEOADD edge 180 85.05112878 ne -180 -85.05112878 sw 180 0 e;ZRANGE edge 0 -1 WITHSCORES;GEOPOS edge ne sw e;\
    GEOHASH edge ne sw e;GEODIST edge ne sw;GEORADIUS edge 180 0 1 km;GEORADIUS edge -180 -85 50 km WITHDIST;\
    ZADD odd 1.5 a -7 b 1e17 c;GEOPOS odd a b c;GEOHASH odd a b c;GEORADIUSBYMEMBER odd a 1 m WITHHASH;\
    GEOPOS g;GEOHASH g;GEOPOS none a;GEOHASH none a;GEODIST none a b;GEODIST g Palermo none;GEODIST g Palermo Palermo;\
    GEODIST g Palermo Catania;GEODIST g Palermo Catania KM;GEODIST g Palermo Catania ft;GEODIST g a b yd;GEODIST g a b m m;\
    SET s 1;GEOADD s 1 1 a;GEOPOS s a;GEOHASH s;GEODIST s a b;GEORADIUS s 1 1 1 m;GEOSEARCHSTORE d s FROMMEMBER a BYRADIUS 1 m;\
    GEORADIUS g 15 37 200 km WITHDIST DESC;GEORADIUS_RO g 15 37 200 km COUNT 1;GEORADIUS g 15 37 0 km;GEORADIUS g 15 37 inf km ASC;\
    GEORADIUSBYMEMBER g Palermo 0 m;GEORADIUSBYMEMBER_RO g Palermo 200 km ASC WITHHASH;GEORADIUSBYMEMBER g none 1 km;\
    GEORADIUSBYMEMBER none a 1 km;GEORADIUS none 1 1 1 km WITHDIST;GEORADIUS g 1 1 x km;GEORADIUS g 1 1 -1 km;GEORADIUS g 1 1 1 x;\
    GEORADIUS g 1 99 1 km;GEORADIUS g 1 1 1 km COUNT 0;GEORADIUS g 1 1 1 km COUNT x;GEORADIUS g 1 1 1 km COUNT;\
    GEORADIUS g 1 1 1 km ANY;GEORADIUS g 1 1 1 km STORE;GEORADIUS g 1 1 1 km STORE d WITHHASH;GEORADIUS_RO g 1 1 1 km STORE d;\
    GEORADIUS g 1 1 1 km FROMMEMBER a;GEORADIUSBYMEMBER_RO g Palermo 1 km STOREDIST d;\
    SET d 1 EX 900;GEORADIUS g 15 37 200 km STORE e STOREDIST d;TTL d;EXISTS e;ZRANGE d 0 -1;ZCOUNT d 56.4412 56.4413;\
    GEORADIUSBYMEMBER g Palermo 1 km STORE d;ZRANGE d 0 -1 WITHSCORES;GEORADIUS g 50 50 1 km STORE d;EXISTS d;\
    SET d 1;GEOSEARCHSTORE d none FROMMEMBER a BYRADIUS 1 m;EXISTS d;\
    GEOSEARCHSTORE d g FROMMEMBER Palermo BYBOX 400 400 km STOREDIST COUNT 1;ZRANGE d 0 -1 WITHSCORES;\
    GEOSEARCHSTORE d g FROMMEMBER Palermo BYRADIUS 1 m WITHDIST;GEOSEARCHSTORE d g FROMMEMBER Palermo BYRADIUS 1 m STORE e;\
    GEOSEARCH g FROMMEMBER Palermo BYRADIUS 1 m STOREDIST;geosearch g BYRADIUS 1 m ASC ASC;GEOSEARCH none FROMMEMBER a BYBOX 1 1 m;\
    GEOSEARCH g FROMMEMBER Palermo FROMLONLAT 1 1 BYRADIUS 1 m;GEOSEARCH g FROMLONLAT 1 1 BYRADIUS 1 m BYBOX 1 1 m;\
    GEOSEARCH g FROMLONLAT 1 1 BYBOX x 1 m;GEOSEARCH g FROMLONLAT 1 1 BYBOX 1 x m;GEOSEARCH g FROMLONLAT 1 1 BYBOX 1 -1 m;\
    GEOSEARCHSTORE g g FROMLONLAT 15 37 BYRADIUS 200 km;ZRANGE g 0 -1 WITHSCORES;\
    COMMAND GETKEYSANDFLAGS GEORADIUS g 1 1 1 km STORE d STOREDIST e;COMMAND GETKEYSANDFLAGS GEORADIUSBYMEMBER g store 1 km STORE d;\
    COMMAND GETKEYSANDFLAGS GEOSEARCHSTORE d g FROMMEMBER a BYRADIUS 1 m;COMMAND GETKEYSANDFLAGS GEOADD g 1 1 a;\
    COMMAND GETKEYS GEORADIUSBYMEMBER_RO g a 1 km;EVAL_RO \"return redis.call('georadius_ro', KEYS[1], 15, 37, 99, 'km')\" 1 g";
