/**
 * The documented limits that the model relies on wherever it accepts more than one outcome. A unit
 * test checks that each document still contains the quoted words.
 */
export const LIMITS = {
  natNeedsRelay: ['docs/operate.md', 'their traffic is first relayed through a third host'],
  kernelForwards: ['docs/how-it-works.md', 'The kernel forwards frames over VXLAN'],
  trustedSubnets: ['spec/behaviour/threat-model.md', 'It does not apply within [trusted subnets]'],
  routerStopped: ['docs/hosts.md', 'Workloads keep their interfaces'],
  hostAbsent: ['docs/reference/problems.md', 'A host or its router does not respond.'],
  exitBlocked: ['docs/reference/problems.md', 'because the chosen exit node cannot be used'],
  sourceNameLapses: [
    'spec/behaviour/access.md',
    'A source matches only while its name is registered.',
  ],
  nameChanged: [
    'spec/behaviour/access.md',
    '`weave allow` and `weave status` show each of the following',
  ],
  targetUnchecked: ['spec/behaviour/access.md', 'the absent hosts that could not be checked'],
  ownRouteWins: ['docs/routes.md', "A host's own routes take precedence,"],
  publicOutsiderBehindExit: [
    'spec/behaviour/routes.md',
    'After `weave expose`, machines with public addresses get no',
  ],
  operatorFirewall: ['spec/behaviour/hosts.md', 'that block particular addresses or ports'],
  udpBlocked: ['docs/operate.md', '`weave doctor` names the port to open'],
  badLink: ['spec/behaviour/paths.md', 'fails twice within two minutes'],
  portTaken: ['test/README.md', "Other programs don't stop the router."],
  needsForwarding: ['docs/routes.md', 'A host needs forwarding for its workloads to use a route.'],
  returnRoute: ['docs/routes.md', 'The LAN needs a return route'],
  leaseReserved: ['spec/behaviour/workloads.md', "A VM's address stays reserved"],
  protectedVmName: [
    'spec/behaviour/workloads.md',
    "A stopped VM's name is reserved only if an [access rule]",
  ],
  renumbered: [
    'spec/behaviour/hosts.md',
    '`weave status` lists the changed addresses for ten minutes',
  ],
  removalUnknown: ['docs/security.md', 'is refused by every host that knows of the removal'],
  removalUnproven: ['spec/behaviour/threat-model.md', 'gets no signed proof of its removal'],
  mayBeCutOff: ['spec/behaviour/hosts.md', 'has lost all of several ephemeral hosts says so'],
  grantMissing: ['docs/reference/problems.md', 'or an address without a grant, and is refused.'],
  untrustedTarget: ['docs/reference/problems.md', 'has never been seen or is not trusted'],
  joinedAfterWithdrawal: ['spec/behaviour/access.md', 'but may still pass the frames'],
  publishedReplica: ['spec/behaviour/publish.md', 'only one of them is the target'],
  removalUnconfirmed: ['spec/behaviour/publish.md', 'may forward the port until it learns of it'],
  diskFull: ['workloads/README.md', 'If the disk is full or read-only, allocation fails'],
} as const;

export type Limit = keyof typeof LIMITS;
