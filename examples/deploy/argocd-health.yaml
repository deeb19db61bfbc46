# Teaches Argo CD the health of a task, because it reads no conditions of kinds that it does not know:
#   kubectl -n argocd patch configmap argocd-cm --patch-file argocd-health.yaml
data:
  resource.customizations.health.konductor.io_Once: |
    local status = obj.status or {state = "pending", attempt = 0}
    local health = "Healthy"
    if status.state == "failed" or status.state == "abandoned" then
      health = "Degraded"
    elseif status.state ~= "succeeded" and status.attempt > 0 then
      health = "Progressing"
    end
    return {status = health, message = status.error or status.state}
