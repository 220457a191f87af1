/**
 * The documented limits that the model relies on wherever it accepts more than one outcome. A unit
 * test checks that each document still contains the quoted words.
 */
export const LIMITS = {
  natNeedsRelay: [
    'docs/guides/difficult-networks.md',
    'their traffic is first relayed through a third host',
  ],
  kernelForwards: ['docs/guides/performance.md', 'The kernel forwards frames over VXLAN'],
  trustedSubnets: ['docs/concepts/security.md', 'It does not apply within [trusted subnets]'],
  routerStopped: ['docs/guides/hosts.md', 'Workloads keep their interfaces'],
  hostAbsent: ['docs/reference/problems.md', 'A host or its router does not respond.'],
  exitBlocked: ['docs/reference/problems.md', 'because the chosen exit node cannot be used'],
  sourceNameLapses: ['docs/guides/rules.md', 'A source matches only while its name is registered.'],
  nameChanged: [
    'docs/guides/rules.md',
    '`weave allow` and `weave status` show each of the following',
  ],
  targetUnchecked: ['docs/guides/rules.md', 'the absent hosts that could not be checked'],
  ownRouteWins: ['docs/guides/routes.md', "A host's own routes take precedence,"],
  publicOutsiderBehindExit: [
    'docs/guides/routes.md',
    'After `weave expose`, machines with public addresses get no',
  ],
  operatorFirewall: ['docs/guides/hosts.md', 'that block particular addresses or ports'],
  udpBlocked: ['docs/guides/difficult-networks.md', '`weave doctor` names the port to open'],
  badLink: ['docs/guides/difficult-networks.md', 'fails twice within two minutes'],
  portTaken: ['test/README.md', "Other programs don't stop the router."],
  needsForwarding: [
    'docs/guides/routes.md',
    'A host needs forwarding for its workloads to use a route.',
  ],
  returnRoute: ['docs/guides/routes.md', 'The LAN needs a return route'],
  leaseReserved: ['docs/guides/workloads.md', "A VM's address stays reserved"],
  protectedVmName: [
    'docs/guides/workloads.md',
    "A stopped VM's name is reserved only if an [access rule]",
  ],
  renumbered: [
    'docs/guides/membership.md',
    '`weave status` lists the changed addresses for ten minutes',
  ],
  removalUnknown: [
    'docs/concepts/security.md',
    'is refused by every host that knows of the removal',
  ],
  removalUnproven: ['docs/known-limits.md', 'gets no signed proof of its removal'],
  mayBeCutOff: ['docs/guides/membership.md', 'has lost all of several ephemeral hosts says so'],
  diskFull: ['workloads/README.md', 'If the disk is full or read-only, allocation fails'],
} as const;

export type Limit = keyof typeof LIMITS;
