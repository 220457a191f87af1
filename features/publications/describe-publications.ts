/** Puts publications and the results of their checks into words. */
import type { PublicationReport } from '../../lib/api/status-report.js';
import { formatPeerName } from '../../lib/core/peer-name.js';
import { createPassedCheck, createSkippedCheck, type Problem } from '../../lib/core/problem.js';
import { sh } from '../../lib/core/shell.js';
import { type MemberContext, nameOf, publicAddressOf } from './context.js';
import { PUBLICATION_FAILED, PUBLICATION_RESTRICTED } from './problems.js';
import { formatPortRange, formatPorts, type Publication } from './publication.js';
import type { Finding } from './publication-checker.js';

export function toReport(
  { server, target }: Publication,
  context: MemberContext,
): PublicationReport {
  return {
    from: `${nameOf(context, server.host)}:${formatPorts(server.ports)}`,
    to: `${nameOf(context, target.host)}:${formatPortRange(target.ports)}`,
    address: publicAddressOf(context, server.host),
    server: formatPeerName(server.host),
    ...server.ports,
    target: formatPeerName(target.host),
    targetPort: target.ports.first,
  };
}

/** @param isNew Whether the publication has just been made. */
export function describeFinding(
  publication: Publication,
  finding: Finding,
  context: MemberContext,
  isNew = false,
): Problem {
  const { from, to, address } = toReport(publication, context);
  const [server, target] = [publication.server, publication.target].map(({ host }) =>
    nameOf(context, host),
  ) as [string, string];
  const ports = formatPorts(publication.server.ports);
  const outside = `${address ?? server}:${ports}`;
  const { first, protocol } = publication.target.ports;
  const subject = `publications/${from}`;
  const because = (cause: string): string => `${outside} is published to ${to}, but ${cause}`;
  const failed = (cause: string, fix: string) =>
    PUBLICATION_FAILED.create(subject, because(cause), fix);
  switch (finding) {
    case 'connected': {
      const text = `${outside} ${isNew ? 'now ' : ''}reaches ${to}, which sees each client's own address`;
      return createPassedCheck(subject, text);
    }
    case 'forwarded': {
      const text = `${outside} is ${isNew ? 'now ' : ''}forwarded to ${to} with each client's own address; the test cannot show whether a service answers`;
      return createPassedCheck(subject, text);
    }
    case 'no-outside-path': {
      const text = because(`${target} cannot test it from the Internet`);
      return createSkippedCheck(subject, text, 'connect to it from another network');
    }
    case 'target-unreachable':
    case 'server-unreachable': {
      const host = finding === 'target-unreachable' ? target : server;
      return failed(`${host} does not answer`, `check that ${host} is up, and runs its router`);
    }
    case 'target-not-applied':
    case 'server-not-applied': {
      const host = finding === 'target-not-applied' ? target : server;
      const fix = `run 'weave doctor' on ${host}; both hosts need DNS, and an address in the same overlay subnet`;
      return failed(`${host} has not applied it`, fix);
    }
    case 'no-rule': {
      const port = protocol === 'tcp' ? to : `${to}/udp`;
      const fix = sh`if every client should reach it, including other workers, run 'weave allow any ${port}' on an admin`;
      return PUBLICATION_RESTRICTED.create(subject, because('no rule admits every client'), fix);
    }
    case 'not-listening':
      return failed(
        `nothing listens on ${to}/${protocol}`,
        `start the service on ${target}, listening on all addresses`,
      );
    case 'port-blocked':
      return PUBLICATION_RESTRICTED.create(
        subject,
        because(`a test from ${target} did not reach ${server}`),
        `open ${ports} in the firewall or security group of ${server}'s provider; some home lines also block outgoing connections to a port, above all 25`,
      );
    case 'server-firewall':
      return failed(
        `the firewall of ${server} does not forward it`,
        `on ${server}, look for the rule that drops it in the forward chains of 'nft list ruleset'`,
      );
    case 'docker-proxy':
      return failed(
        "it is blocked, because Docker's proxy would hide the clients behind a private address",
        `restart Docker on ${target}, whose firewall rules are missing`,
      );
    case 'target-firewall':
      return failed(
        `the firewall of ${target} does not accept it`,
        sh`run 'weave trace ${server} ${target} ${`${first}/${protocol}`}' on ${target}, which names the firewall rule and how to open it`,
      );
  }
}
