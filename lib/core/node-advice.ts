/**
 * Adapts advice to the DaemonSet's pod, in which Kubernetes starts the router, supplies its
 * settings and password, and decides which nodes are members. Advice is written for a standalone
 * host, and every problem passes through `adaptAdvice` when it is created. The log, the report, the
 * errors of the API and of CNI, and the probes of `weave doctor` therefore all agree.
 */

/**
 * The pod's state, such as the reason why it waits, or undefined outside the pod. It describes the
 * whole process, so it is not passed to each of the modules that create problems.
 */
let podState: string | undefined;

/** Declares whether this process runs in the pod. Only a program's entry point calls this. */
export function setPodState(state?: string): void {
  podState = state;
}

/** Keeps the original advice where it may concern a host that has joined the cluster's network. */
const OR_OUTSIDE = '; outside the cluster, $&';

/** The advice in the pod. The first pattern that matches decides, and `$&` is the original text. */
const NODE_ADVICE = [
  // This advice was written with a cluster in mind.
  [/Kubernetes|kubectl/, '$&'],
  [
    /rmpeer/,
    `start the node, or if no machine will reuse its name, run 'kubectl delete node NAME'${OR_OUTSIDE}`,
  ],
  [/reset.* all hosts/, 'if allocation fails, uninstall and reinstall Weave Net'],
  [
    /weave reset|stop &&/,
    `if this persists, drain the node that gives up its addresses, delete its /var/lib/weave and reboot it${OR_OUTSIDE}`,
  ],
  // A new pod starts the router with the password in the Secret, which makes it a member again.
  [/weave (join|launch' on)/, `delete the affected node's Weave Net pod${OR_OUTSIDE}`],
  [/--mtu/, 'raise WEAVE_MTU in the DaemonSet'],
  [/detach unused/, 'delete unused pods'],
  [/reattach it|or attach/, 'recreate the pod with that address'],
] as const;

/** Returns the advice that applies where this process runs. */
export function adaptAdvice(text: string): string {
  if (!podState) return text;
  for (const [pattern, advice] of NODE_ADVICE) {
    if (pattern.test(text)) return text.replace(/.+/, advice);
  }
  // The state comes last, because it may end with a command.
  return /weave launch|check-config|consensus/.test(text)
    ? `Kubernetes manages this router; see the pod log. Pod state: ${podState}`
    : text;
}
