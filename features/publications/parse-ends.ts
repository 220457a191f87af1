/** Parses the two arguments of `weave publish`, and explains why a target cannot be published. */
import { stripDnsDomain } from '../../lib/core/domain-name.ts';
import { RequestError } from '../../lib/core/errors.ts';
import { parseIpOrNull } from '../../lib/core/ip.ts';
import { sh } from '../../lib/core/shell.ts';
import { truncateForErrorMessage } from '../../lib/core/untrusted-text.ts';
import { findDnsPort, type MemberContext, nameOf } from './context.ts';
import { findWorkloadAddress, isContainerEntry, lookUpName } from './end-addresses.ts';
import {
  formatPorts,
  isRange,
  type Ports,
  type PublicationEnd,
  parsePorts,
} from './publication.ts';

/** A publication's text has room for a name of this length, both as its target and in its rule. */
const CONTAINER_NAME = /^\w[\w.-]{0,55}$/;

export const refusal = (problem: string): RequestError =>
  new RequestError('publication-refused', `${problem}; nothing was changed`, 409);

function splitEnd(text: string, protocol: Ports['protocol']): { name: string; ports: Ports } {
  const [, name = '', portsText = ''] = /^(.+):([^:]+)$/.exec(text) ?? [];
  const ports = parsePorts(portsText, protocol);
  if (ports?.protocol === protocol) return { name, ports };
  throw refusal(
    `expected a host and a port, such as server:25, server:53/udp or server:8000-8010, with one protocol for both ends, but got "${truncateForErrorMessage(text)}"`,
  );
}

/** @throws {RequestError} `publication-refused` */
export function parseServer(
  text: string,
  protocol: Ports['protocol'],
  { authority }: MemberContext,
): PublicationEnd {
  const { name, ports } = splitEnd(text, protocol);
  const host = authority.members.hostNames.resolve(name);
  if (host !== null) return { host, ports };
  throw refusal(`no member is called ${truncateForErrorMessage(name)}; see 'weave status members'`);
}

/** @throws {RequestError} `publication-refused` */
export function parseTarget(
  text: string,
  server: PublicationEnd,
  context: MemberContext,
): PublicationEnd {
  const { name, ports } = splitEnd(text, server.ports.protocol);
  const host = context.authority.members.hostNames.resolve(name);
  const target = host === null ? findContainer(name, ports, server, context) : { host, ports };
  if (server.host === target.host) throw refusal('the two ends must be on different hosts');
  const dnsPort = findDnsPort(target, context);
  if (dnsPort !== undefined)
    throw refusal(
      `port ${dnsPort} of a host's overlay address belongs to the router's DNS server; let the service listen on another port, or publish its container by name`,
    );
  const hasRange = isRange(server.ports) || isRange(ports);
  if (hasRange && formatPorts(server.ports) !== formatPorts(ports))
    throw refusal('a range must have the same port numbers at both ends');
  return target;
}

function findContainer(
  given: string,
  ports: Ports,
  server: PublicationEnd,
  context: MemberContext,
): PublicationEnd {
  const shown = truncateForErrorMessage(given);
  const workload = stripDnsDomain(given, context.names?.domain ?? '');
  const entries = lookUpName(context, workload);
  const hosts = [...new Set(entries.filter(isContainerEntry).map(({ origin }) => origin))];
  const [host] = hosts;
  if (host === undefined) {
    if (entries.length === 0 && parseIpOrNull(given.replace(/^\[(.*)\]$/, '$1')) === null)
      throw refusal(
        `no member or running container is called ${shown}; see 'weave status members' and 'weave status dns'`,
      );
    throw refusal(
      `${shown} is not the name of a host or a container, and any other machine would send its replies past the server; install Weave Net on that machine and publish it by name, or run a reverse proxy for it on a host nearby and publish the proxy's port`,
    );
  }
  const names = hosts.map((each) => nameOf(context, each));
  if (hosts.length > 1)
    throw refusal(`${shown} runs on ${names.join(' and ')}; use the name of one container`);
  if (!CONTAINER_NAME.test(workload)) throw refusal(`${shown} is too long; use a shorter alias`);
  const target = { host, ports, workload };
  if (findWorkloadAddress(context, target) !== null) return target;
  const from = `${nameOf(context, server.host)}:${formatPorts(server.ports)}`;
  const to = `${names[0]}:${formatPorts(ports)}`;
  throw refusal(
    sh`${workload} is on a network that the server is not on, so its replies cannot return; give it that port of its host with -p or 'ports:', and run 'weave publish ${from} ${to}'`,
  );
}
