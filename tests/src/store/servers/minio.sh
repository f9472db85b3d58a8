# Object Lock implies versions. The default retention locks each version for a day.
export MINIO_ROOT_USER=$KEY MINIO_ROOT_PASSWORD=$SECRET MINIO_UPDATE=off MINIO_CALLHOME_ENABLE=off MINIO_BROWSER=off
minio server --quiet --address "127.0.0.1:$PORT" data &
create_bucket --header 'x-amz-bucket-object-lock-enabled: true'
rule='<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>'
lock="<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>$rule</ObjectLockConfiguration>"
put '?object-lock=' --data "$lock"
