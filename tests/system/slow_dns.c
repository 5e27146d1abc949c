// Resolves broker.test to 127.0.0.1 after 5 s, as glibc does if its first name server is silent.
// The lookup fails while the file $DNS_DOWN exists. Resolves two.test to 127.0.0.2 and 127.0.0.1,
// always in that order.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int getaddrinfo(const char *host, const char *service, const struct addrinfo *hints,
                struct addrinfo **found) {
    if (host && strcmp(host, "broker.test") == 0) {
        if (access(getenv("DNS_DOWN"), F_OK) == 0) {
            return EAI_AGAIN;
        }
        sleep(5);
        host = "127.0.0.1";
    }
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    if (host && strcmp(host, "two.test") == 0) {
        int error = real("127.0.0.2", service, hints, found);
        return error ? error : real("127.0.0.1", service, hints, &(*found)->ai_next);
    }
    return real(host, service, hints, found);
}
