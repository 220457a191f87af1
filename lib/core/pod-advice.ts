/**
 * Chooses between advice for a standalone host and advice for the DaemonSet's pod, in which
 * Kubernetes starts the router, supplies its settings and password, and decides who is a member.
 */

/**
 * The pod's state, such as the reason why it waits, or undefined outside the pod. It describes the
 * whole process, so it is not passed to each of the modules that give advice.
 */
let podState: string | undefined;

/** Declares whether this process runs in the pod. Only a program's entry point calls this. */
export function setPodState(state?: string): void {
  podState = state;
}

export const chooseAdvice = <T>(onHost: T, onNode: T): T => (podState ? onNode : onHost);

/** Replaces advice on how to start or configure the router. The state may end with a command. */
export const adviseOnPod = (): string =>
  `Kubernetes manages this router; see the pod log. Pod state: ${podState}`;

/** Chooses advice that concerns another member, which in a cluster may be a node or a host. */
const adviseEither = (forHost: string, forNode: string): string =>
  chooseAdvice(forHost, `${forNode}; outside the cluster, ${forHost}`);

/** A new pod starts the router with the password in the Secret, which makes it a member again. */
export const orDeletePod = (forHost: string): string =>
  adviseEither(forHost, "delete the affected node's Weave Net pod");

export const orDeleteNode = (forHost: string): string =>
  adviseEither(
    forHost,
    "start the node, or if no machine will reuse its name, run 'kubectl delete node NAME'",
  );

export const orWipeNode = (forHost: string): string =>
  adviseEither(
    forHost,
    'if this persists, drain the node that gives up its addresses, delete its /var/lib/weave and reboot it',
  );
