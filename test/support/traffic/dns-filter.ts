/** Runs dnsmasq as a DNS filter on a host, and finds out which server answers a client. */
import type { WholeHost } from '../lab/whole-host.ts';
import { secondsUnderLoad } from '../wait.ts';

/** Only the filter knows this name. The router answers NXDOMAIN, because it is in its domain. */
const PROBE = 'filter.weave.local';
export const FILTERED = { name: 'ads.example', address: '192.0.2.254' };
const LOG = '/run/filter/log';

const dnsmasq = (options: string): string =>
  `/usr/sbin/dnsmasq -C /dev/null -R -h -u root --local=/#/ -q -8 ${LOG} -x /run/filter/pid ${options} ` +
  [PROBE, FILTERED.name].map((name) => `--host-record=${name},${FILTERED.address}`).join(' ');

export const startFilter = (host: WholeHost, options = ''): Promise<string> =>
  host.ok(`mkdir -p /run/filter; : >${LOG}; ${dnsmasq(options)}`);

export const stopFilter = (host: WholeHost): Promise<string> =>
  host.ok('kill $(cat /run/filter/pid); while ss -Hlnu sport 53 | grep -q .; do sleep .05; done');

/** Starts the container `filter`, which borrows the host's dnsmasq. */
export const startFilterContainer = (host: WholeHost, options: string): Promise<string> =>
  host.ok(`mkdir -p /run/filter; : >${LOG}
    docker run -d --stop-signal KILL --name filter -v /run/filter:/run/filter ${options} \
      $(for path in /usr /lib /lib64 /etc/passwd /etc/group; do
          [ ! -e $path ] || echo -v $path:$path:ro; done) busybox ${dnsmasq('-k')}`);

export const forgetFilterClients = (host: WholeHost): Promise<string> => host.ok(`: >${LOG}`);

/** Returns the source addresses of the queries that the filter has received. */
export async function listFilterClients(host: WholeHost): Promise<string[]> {
  const log = await host.ok(`cat ${LOG}`);
  return [...new Set(log.match(/(?<=query\[.* from )\S+/g))].sort();
}

/**
 * Returns the server that answers at an address.
 * @param options Further arguments for dig.
 * @param prefix A command that enters a workload.
 */
export async function findAnsweringServer(
  client: WholeHost,
  address: string,
  { options = '', prefix = '' } = {},
): Promise<'filter' | 'router' | 'none'> {
  const dig = `dig +tries=1 +time=${secondsUnderLoad(1)} ${options} @${address} ${PROBE}`;
  const output = await client.ok(`${prefix} ${dig} 2>&1 || true`);
  if (output.includes(FILTERED.address)) return 'filter';
  return output.includes('status: ') ? 'router' : 'none';
}
