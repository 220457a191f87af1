/**
 * A pod as its container runtime knows it. The runtime calls what holds its namespaces a sandbox.
 */
export interface Sandbox {
  /** Another one when the runtime makes the pod anew. */
  readonly id: string;
  /** As the kubelet has it; that of a static pod differs from the UID in the API. */
  readonly uid: string;
  readonly namespace: string;
  readonly name: string;
  readonly annotations: ReadonlyMap<string, string>;
  /** Path of its network namespace on the host; null: it uses that of the host. */
  readonly netns: string | null;
}
