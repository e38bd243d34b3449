"""Operations on the ingress, its certificates, DNS zones and floating IP."""
