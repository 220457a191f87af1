/** Puts publications and their verdicts into words. */
import type { PublicationReport } from '../../lib/api/status-report.ts';
import { type Family, formatPortRange } from '../../lib/core/ip.ts';
import { formatPeerName } from '../../lib/core/peer-name.ts';
import { createPassedCheck, createSkippedCheck, type Problem } from '../../lib/core/problem.ts';
import { sh } from '../../lib/core/shell.ts';
import { type MemberContext, nameOf, publicAddressOf } from './context.ts';
import { findWorkloadAddress } from './end-addresses.ts';
import { PUBLICATION_FAILED, PUBLICATION_RESTRICTED } from './problems.ts';
import { formatPorts, type Publication } from './publication.ts';
import { MAX_UDP_FLOWS } from './target-rules.ts';
import { type Finding, isFailure, isWorking, mainFamilyOf, type Verdict } from './verdict.ts';

/** The findings under which some clients may still get through. */
const RESTRICTIONS: readonly Finding[] = [
  'no-rule',
  'port-blocked',
  'server-full',
  'too-many-flows',
];

/** Returns the two ends as `weave publish` takes them. */
export const formatEnds = ({ server, target }: Publication, context: MemberContext) => ({
  from: `${nameOf(context, server.host)}:${formatPorts(server.ports)}`,
  to: `${target.workload ?? nameOf(context, target.host)}:${formatPortRange(target.ports)}`,
});

export function toReport(
  publication: Publication,
  verdict: Verdict,
  context: MemberContext,
): PublicationReport {
  const { server, target, isDualStack } = publication;
  const ipv6Address = isDualStack ? publicAddressOf(context, server.host, 6) : null;
  return {
    ...formatEnds(publication, context),
    address: publicAddressOf(context, server.host, 4) ?? ipv6Address,
    server: formatPeerName(server.host),
    ...server.ports,
    target: formatPeerName(target.host),
    targetPort: target.ports.first,
    ...(target.workload !== undefined && {
      workload: target.workload,
      workloadAddress: findWorkloadAddress(context, target, 'lookUpWithHidden'),
    }),
    verdict: describeVerdict(publication, verdict, context),
  };
}

/** @param isNew Whether the publication has just been made. */
export function describeVerdict(
  publication: Publication,
  verdict: Verdict,
  context: MemberContext,
  isNew = false,
): Problem {
  const { from, to } = formatEnds(publication, context);
  const { host, ports } = publication.server;
  const subject = `publications/${from}`;
  const outside = (family: Family): string => {
    const address = publicAddressOf(context, host, family);
    const place = address && family === 6 ? `[${address}]` : (address ?? nameOf(context, host));
    return `${place}:${formatPorts(ports)}`;
  };
  const family = mainFamilyOf(verdict);
  const finding = verdict[family];
  const { cause, fix } = explain(publication, finding, family, context);
  const other = family === 4 ? verdict[6] : 'absent';
  const note = isFailure(other)
    ? `; it does not work over IPv6, because ${explain(publication, other, 6, context).cause}`
    : isWorking(other) || other === 'no-outside-path'
      ? `; it is forwarded from ${outside(6)} too`
      : '';
  if (isWorking(finding)) {
    const now = isNew ? 'now ' : '';
    const text =
      finding === 'connected'
        ? `${outside(family)} ${now}reaches ${to}, which sees each client's own address`
        : `${outside(family)} is ${now}forwarded to ${to} with each client's own address; the test cannot show whether a service answers`;
    return createPassedCheck(subject, text + note);
  }
  const text = `${outside(family)} is published to ${to}, but ${cause}`;
  if (!isFailure(finding)) return createSkippedCheck(subject, text + note, fix);
  if (family === 6 && verdict[4] !== 'absent')
    return PUBLICATION_RESTRICTED.create(subject, `${text}; this affects only IPv6 clients`, fix);
  const kind = RESTRICTIONS.includes(finding) ? PUBLICATION_RESTRICTED : PUBLICATION_FAILED;
  return kind.create(subject, text, fix);
}

function explain(
  publication: Publication,
  finding: Finding,
  family: Family,
  context: MemberContext,
): { cause: string; fix?: string } {
  const { from, to } = formatEnds(publication, context);
  const { workload, ports: targetPorts } = publication.target;
  const [server, target] = [publication.server, publication.target].map(({ host }) =>
    nameOf(context, host),
  ) as [string, string];
  const { first, protocol } = targetPorts;
  const ports = formatPorts(publication.server.ports);
  const everywhere = family === 4 ? 'all addresses' : 'all addresses, including [::]';
  const missingGrant = context.facts.cutOffTargets.value.get(publication.text);
  const say = (cause: string, fix: string) => ({ cause, fix });
  switch (finding) {
    case 'absent':
    case 'connected':
    case 'forwarded':
    case 'untested':
      return say(
        `${target} has not tested it yet`,
        `if ${server} runs an earlier version, upgrade it too`,
      );
    case 'no-outside-path':
      return say(
        `${target} cannot test it from the Internet, and no client has come yet`,
        'connect to it from another network',
      );
    case 'narrowed':
      return say(
        'its rules admit only some clients, so it cannot be tested',
        'connect to it from a network that a rule names',
      );
    case 'target-unreachable':
    case 'server-unreachable': {
      const host = finding === 'target-unreachable' ? target : server;
      return say(`${host} does not answer`, `check that ${host} is up, and runs its router`);
    }
    case 'target-not-applied':
    case 'server-not-applied': {
      const host = finding === 'target-not-applied' ? target : server;
      const free =
        finding === 'server-not-applied' ? 'its own programs must not use the port, and ' : '';
      const fix = `run 'weave doctor' on ${host}; ${free}both hosts need DNS, and an IPv${family} address in the same overlay subnet`;
      return say(`${host} has not applied it`, fix);
    }
    case 'workload-missing':
      return say(`${workload} does not run on ${target}`, `start ${workload} on ${target}`);
    case 'no-rule': {
      const port = protocol === 'tcp' ? to : `${to}/udp`;
      const fix = sh`if every client should reach it, including other workers, run 'weave allow any ${port}' on an admin`;
      return say('no rule admits its clients', fix);
    }
    case 'not-listening':
      return say(
        `nothing listens on ${to}/${protocol}`,
        `start the service ${workload ? `in ${workload}` : `on ${target}`}, listening on ${everywhere}`,
      );
    case 'loopback-only':
      return say(
        `the service on ${to}/${protocol} listens only on ${family === 4 ? '127.0.0.1' : 'the loopback address'}`,
        `make it listen on ${everywhere}`,
      );
    case 'port-blocked':
      return say(
        `a test from ${target} did not reach ${server}, and no client has`,
        `open ${ports} in the firewall or security group of ${server}'s provider; some home lines block outgoing connections to a port, above all 25, so then connect to it from another network`,
      );
    case 'server-firewall':
      return say(
        `the firewall of ${server} does not forward it`,
        `on ${server}, look for the rule that drops it in the forward chains of 'nft list ruleset'`,
      );
    case 'server-not-forwarding':
      return say(
        `${server} does not forward IPv6, which the router can enable only from Linux 6.17 on`,
        `on ${server}, set the sysctl net.ipv6.conf.all.forwarding to 1, after setting accept_ra to 2 for an uplink that uses router advertisements`,
      );
    case 'server-full':
      return say(
        `the conntrack table of ${server} is full, so it drops new clients`,
        `raise the sysctl net.netfilter.nf_conntrack_max on ${server}`,
      );
    case 'too-many-flows':
      return say(
        `it drops new clients, because it has had ${MAX_UDP_FLOWS} UDP flows in two minutes`,
        `bind the service to the overlay address of ${target}, for which there is no such limit`,
      );
    case 'docker-proxy':
      return say(
        "it is blocked, because Docker's proxy would hide the clients behind a private address",
        family === 4
          ? `restart Docker on ${target}, whose firewall rules are missing`
          : "for IPv6 clients, set enable_ipv6 for the container's network",
      );
    case 'rootless-proxy':
      return say(
        'it is blocked, because the proxy of rootless Docker or Podman would hide the clients behind a private address',
        "run the container as root or on the host's network, or with Podman's '--network pasta'",
      );
    case 'target-routing':
      return say(
        `another program's routing rule on ${target} takes the replies away from the overlay`,
        sh`run 'ip ${`-${family}`} rule' on ${target}, and give the rules ahead of those with "proto 87" a priority of at least 20`,
      );
    case 'target-firewall':
      if (missingGrant !== undefined) return say(missingGrant.reason, missingGrant.fix);
      return workload === undefined
        ? say(
            `the firewall of ${target} does not accept it`,
            sh`run 'weave trace ${server} ${target} ${`${first}/${protocol}`}' on ${target}, which names the firewall rule and how to open it`,
          )
        : say(
            `${workload} does not answer ${server}`,
            sh`if it is on a Docker network other than weave, run 'weave publish --remove ${from}', give it a port of ${target} with -p, and publish that`,
          );
  }
}
