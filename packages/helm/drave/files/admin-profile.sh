#!/bin/sh
# Writes the profile with which drave commands authenticate as admin on the admin listener.
# env: DRAVE_PROFILE, the file to write; ADMIN_PROTOCOL; KEYS, the directory of brokerSecret
(
  umask 077
  # The broker ignores a byte order mark and the line ending too.
  password=$(LC_ALL=C sed -e '1s/^\xEF\xBB\xBF//' -e 's/\r$//' -e 's/[\\"]/\\&/g' \
    "$KEYS/admin.password")
  cat >"$DRAVE_PROFILE" <<END
security.protocol = "$ADMIN_PROTOCOL"
sasl.mechanism = "SCRAM-SHA-512"
sasl.username = "admin"
sasl.password = "$password"
END
  if [ "$ADMIN_PROTOCOL" = SASL_SSL ]; then
    echo "ssl.truststore.location = \"$KEYS/ca.pem\"" >>"$DRAVE_PROFILE"
  fi
)
