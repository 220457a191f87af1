/** A pod sandbox, which is the container runtime's object for a pod and its namespaces. */
export interface Sandbox {
  /** The sandbox ID, which changes when the runtime recreates the pod. */
  readonly id: string;
  /**
   * The pod's UID according to the kubelet. For a static pod, it differs from the UID in the API
   * server.
   */
  readonly uid: string;
  readonly namespace: string;
  readonly name: string;
  readonly annotations: ReadonlyMap<string, string>;
  /** The host path of the pod's network namespace, or null if the pod uses the host network. */
  readonly netns: string | null;
}
