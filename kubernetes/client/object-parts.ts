/** Schemas and helpers for Kubernetes object fields that several modules read. */
import * as z from 'zod';

/**
 * The annotation that contains the UID which the kubelet assigned to a static pod. It is set on the
 * mirror pod, which is the object that represents the static pod in the API server.
 */
export const STATIC_POD_UID_ANNOTATION = 'kubernetes.io/config.mirror';
/**
 * Matches the UUID format of UIDs that the API server assigns. It does not match the UIDs of static
 * pods, which are hashes computed by the kubelet.
 */
const API_UID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/i;

/**
 * Returns the UID that the container runtime uses for a pod. This is normally the pod's UID in the
 * API server. For a static pod, it is the value of the `kubernetes.io/config.mirror` annotation.
 *
 * Any user who can create pods can forge that annotation to impersonate another pod. The annotation
 * is therefore ignored if it looks like an ordinary pod's UID or like `NAMESPACE/NAME`, or if it is
 * empty, which stands for an unknown pod. A copy of a static pod's hash is not detected.
 */
export function getPodRuntimeUid(uid: string, annotation: unknown): string {
  const isStatic =
    typeof annotation === 'string' && !API_UID.test(annotation) && /^[^/]+$/.test(annotation);
  return isStatic ? annotation : uid;
}

/** The schema of `status.conditions`. */
export const conditionsSchema = z
  .array(
    z.object({
      type: z.string(),
      status: z.string(),
      reason: z.string().nullish(),
      message: z.string().nullish(),
    }),
  )
  .nullish();
