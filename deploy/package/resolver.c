/* Linked only into the static binary. glibc has the NSS sources "files" and "dns" built in. Any other
 * source in the host's nsswitch.conf would load a library built for a different glibc. */
#include <nss.h>

__attribute__((constructor)) static void use_built_in_sources(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("services", "files");
    __nss_configure_lookup("passwd", "files");
}
