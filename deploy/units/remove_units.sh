# Removes the systemd units that start the node in {{deploy_dir}}, except the unit $1 if it runs under the account $2.
# Also removes the node from the crontab of root. Root must not run a script that the account of the node can change.
remove_units() {
    if tab=$(crontab -l 2> /dev/null) && printf '%s\n' "$tab" | grep -qF ' {{deploy_dir}}/service.sh run'; then
        printf '%s\n' "$tab" | grep -vF ' {{deploy_dir}}/service.sh run' | crontab -
    fi
    for unit in $(grep -lF ' {{deploy_dir}}/service.sh run' /etc/systemd/system/paxos-*.service 2> /dev/null); do
        unit=$(basename "$unit" .service)
        if [ "$unit.service" = "$1" ] && grep -qxF "User=$2" "/etc/systemd/system/$1"; then continue; fi
        systemctl disable "$unit.service" "$unit.path"
        systemctl stop "$unit.path"
        rm -f "/etc/systemd/system/$unit.service" "/etc/systemd/system/$unit.path" "/var/lib/paxos-start/$unit.service"
        systemctl daemon-reload
    done
}
