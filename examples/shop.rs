//! An application that uses only the public interface of the library, without its server.
//!
//! ```sh
//! quorate dev --set keyspace_conflict=cart:=siblings
//! cargo run --example shop -- quorate-dev/certs 127.0.0.1:7479
//! ```

#![expect(clippy::print_stdout, reason = "it shows its result")]

use std::time::Duration;

use quorate::{Certificates, Client};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().collect();
    let [_, certificates, address] = &args[..] else {
        return Err("usage: shop CERTIFICATES ADDRESS".into());
    };
    let cache = Client::builder(Certificates::read(certificates, "client")?)
        .seed(address)
        .near_cache(1 << 20)
        .connect()
        .await?;

    let render = async || Ok::<_, quorate::Error>("Welcome");
    let minute = Duration::from_secs(60);
    let page = cache.get_or_compute("page:home", minute, render).await?;
    let visits = cache.increment("visits", 1).await?;

    // Two devices add to the same cart, and neither has seen the item of the other.
    let empty = cache.get_siblings("cart:ada").await?.context;
    cache.put("cart:ada", &empty, "milk", None).await?;
    cache.put("cart:ada", &empty, "eggs", None).await?;
    let cart = cache.merge("cart:ada", None, |all| all.join(&b',')).await?;

    let (page, cart) = (str::from_utf8(&page)?, str::from_utf8(&cart)?);
    println!("{page}, visitor {visits}: {cart}");
    Ok(())
}
