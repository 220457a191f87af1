/** Finds the interface of the default route by parsing the routing tables in /proc/net. */

/**
 * Returns the interface of the IPv4 default route, or null if there is none.
 * @param routes The contents of /proc/net/route. Source: proc_net(5).
 */
export function findIpv4DefaultRouteDevice(routes: string): string | null {
  const [best] = routes
    .split('\n')
    .map((line) => line.split('\t').map((field) => field.trim()))
    .filter(([, destination, , , , , , mask]) => destination === '00000000' && mask === destination)
    .sort((a, b) => Number(a[6]) - Number(b[6]));
  return best?.[0] ?? null;
}

const RTF_UP = 0x1;
const RTF_REJECT = 0x200;

/**
 * Returns the interface of the IPv6 default route, or null if there is none.
 * @param routes The contents of /proc/net/ipv6_route. Source: net/ipv6/route.c, `rt6_info_route`.
 */
export function findIpv6DefaultRouteDevice(routes: string): string | null {
  const [best] = routes
    .split('\n')
    .map((line) => line.trim().split(/\s+/))
    .filter(([destination = '1', prefixLength, , , , , , , flags = '']) => {
      const state = Number.parseInt(flags, 16) & (RTF_UP | RTF_REJECT);
      return /^0+$/.test(destination) && prefixLength === '00' && state === RTF_UP;
    })
    .sort((a, b) => Number.parseInt(a[5] ?? '', 16) - Number.parseInt(b[5] ?? '', 16));
  return best?.[9] ?? null;
}
