/**
 * Reads the name servers from the text of a resolv.conf. Everything else in the file is ignored and
 * never causes an error. Source: resolv.conf(5).
 */

/**
 * Maximum number of name servers to read. glibc only uses three, so a longer list is probably a
 * mistake.
 */
const MAX_SERVERS = 16;

/** Returns the argument of each `nameserver` line, in order and without validation. */
export function parseNameServers(text: string): readonly string[] {
  return text
    .split('\n')
    .map((line) => line.trim().split(/\s+/))
    .flatMap(([word, server]) => (word === 'nameserver' && server !== undefined ? [server] : []))
    .slice(0, MAX_SERVERS);
}

/**
 * Returns whether the text looks like an IP address, with an optional zone ID. Host names cannot be
 * used as name servers.
 */
export function isNameServerAddress(text: string): boolean {
  return (
    /^\d{1,3}(\.\d{1,3}){3}$/.test(text) || /^[0-9A-Fa-f:.]*:[0-9A-Fa-f:.]*(%[\w.-]+)?$/.test(text)
  );
}
