/* Stands in for the C library's look-up of names: each has the addresses that the file $ADDRESSES lists, one a line. As long as there is no
 * such file, nobody answers. Each look-up takes $DELAY_S seconds. */

#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

struct found {
    struct addrinfo info;
    struct sockaddr_in addr;
};

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **first) {
    char text[INET_ADDRSTRLEN];
    FILE *addresses;
    int count = 0;
    (void)name, (void)service;
    sleep(atoi(getenv("DELAY_S")));
    while (!(addresses = fopen(getenv("ADDRESSES"), "r")))
        sleep(1);
    *first = NULL;
    while (fscanf(addresses, "%15s", text) == 1) {
        struct found *found = calloc(1, sizeof *found);
        found->addr.sin_family = AF_INET;
        inet_pton(AF_INET, text, &found->addr.sin_addr);
        found->info.ai_family = AF_INET;
        found->info.ai_socktype = hints ? hints->ai_socktype : SOCK_STREAM;
        found->info.ai_addr = (struct sockaddr *)&found->addr;
        found->info.ai_addrlen = sizeof found->addr;
        *first = &found->info;
        first = &found->info.ai_next;
        count++;
    }
    fclose(addresses);
    return count ? 0 : EAI_NONAME;
}

void freeaddrinfo(struct addrinfo *info) {
    while (info) {
        struct addrinfo *next = info->ai_next;
        free(info);
        info = next;
    }
}
